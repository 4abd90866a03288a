package planner

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// MaxReduceElem is the size in bytes of the largest element that a user-defined operator can reduce.
const MaxReduceElem = 16 << 10

// A Call holds the arguments that a CompiledCall depends on. It excludes buffer addresses.
type Call struct {
	Collective         schedule.Collective
	Type               reduce.Type
	Op                 reduce.Op
	Root               int
	DstLen, SrcLen     int   // bytes
	Counts, RecvCounts []int // elements
	// Caller is set if the collective is one step of a larger API call, such as Split. It is part of the
	// fingerprint. Such a collective ignores the configured algorithm, and selects one automatically.
	Caller wire.Caller
}

// SameCounts is like slices.Equal, but distinguishes nil from empty.
func SameCounts(a, b []int) bool {
	if a == nil {
		return b == nil
	}
	return b != nil && slices.Equal(a, b)
}

// fingerprint returns the description of c that the ranks compare, without the lengths. It must not include
// anything that legitimately differs between them. p is the program for c.
func (c *Call) fingerprint(p *program.Program) wire.Fingerprint {
	f := wire.Fingerprint{
		Collective: uint8(c.Collective),
		Type:       uint64(c.Type),
		Root:       uint32(p.Schedule.Root),
		Plan:       uint32(p.Hash ^ (p.Hash >> 32)),
		Caller:     c.Caller,
	}
	if c.Collective.Reduces() {
		f.Op = wire.OpName(c.Op.String())
		f.Ordered = !c.Op.Commutative()
	}
	return f
}

// invalidf returns an errs.ErrInvalid that names the collective.
func (c *Call) invalidf(format string, args ...any) error {
	return errs.Invalidf("%v: %w", c.Collective, fmt.Errorf(format, args...))
}

// Layout validates c and sets l to the layout of its buffers, with a single chunk.
func (p *Planner) Layout(l *schedule.Layout, c *Call) error {
	if err := p.layout(l, c, new(blockEnds)); err != nil {
		return err
	}
	if err := c.checkLengths(l, l.SourceLen(l.Rank), l.ResultLen(l.Rank)); err != nil {
		return err
	}
	if c.Collective.Reduces() && !c.Op.Supports(c.Type) {
		_, reason := c.Op.Reducer(c.Type)
		return c.invalidf("%w", reason)
	}
	return nil
}

// layout is Layout without the checks of the lengths and the operator.
func (p *Planner) layout(l *schedule.Layout, c *Call, ends *blockEnds) error {
	*l = schedule.Layout{}
	l.Collective = c.Collective
	l.Ranks = p.cfg.Query.Ranks
	l.Rank = p.cfg.Rank
	l.Chunks = 1
	l.Elem = c.Type.Size()
	if c.Collective.Rooted() {
		l.Root = c.Root
	}
	if err := c.checkArguments(l); err != nil {
		return err
	}

	// The counts, or else one of the buffers, determine the lengths that both buffers must have.
	var err error
	if c.Counts != nil {
		err = p.setVariableCounts(l, c, ends)
	} else {
		err = c.setUniformCount(l)
	}
	if err != nil {
		return err
	}

	if c.Type.Opaque() && !c.Collective.Reduces() { // moved as bytes, so elements can have any size
		l.Count *= l.Elem
		l.Elem = 1
	}
	return nil
}

// checkArguments makes the checks that do not depend on the number of elements.
func (c *Call) checkArguments(l *schedule.Layout) error {
	switch {
	case !c.Collective.Valid():
		return errs.Invalidf("request has no valid collective; use a constructor such as AllReduceRequest")
	case l.Elem == 0:
		return c.invalidf("unknown element type %v", c.Type)
	case l.Root < 0 || l.Root >= l.Ranks:
		return c.invalidf("root is %d, want 0 to %d", c.Root, l.Ranks-1)
	case c.Collective.Reduces() && l.Elem > MaxReduceElem:
		return c.invalidf("elements have %d bytes, want at most %d in a reduction", l.Elem, MaxReduceElem)
	case c.RecvCounts != nil && (c.Counts == nil || !c.Collective.HasPairBlocks()):
		return c.invalidf("RecvCounts is valid only for alltoall, together with Counts")
	}
	return nil
}

// checkLengths compares the buffers that this rank uses with their lengths in l, which are given in bytes.
func (c *Call) checkLengths(l *schedule.Layout, source, result int) error {
	if c.SrcLen != source && l.HasSource(l.Rank) {
		return c.lengthError(l, "src", c.SrcLen, source)
	}
	if c.DstLen != result && l.HasResult(l.Rank) {
		return c.lengthError(l, "dst", c.DstLen, result)
	}
	return nil
}

func (c *Call) lengthError(l *schedule.Layout, buffer string, haveBytes, wantBytes int) error {
	elem := c.Type.Size() // l may count bytes
	if haveBytes%elem != 0 {
		return c.invalidf("src has %d bytes and dst has %d, want multiples of %d (%v)", c.SrcLen, c.DstLen, elem, c.Type)
	}

	reason := "the length of src"
	switch {
	case c.Counts != nil:
		reason = "according to the counts"
	case c.Collective.HasBlocks():
		reason = fmt.Sprintf("%d ranks × %d", l.Ranks, l.Count*l.Elem/elem)
	}
	return c.invalidf("%s has %d elements, want %d (%s)", buffer, haveBytes/elem, wantBytes/elem, reason)
}

// setUniformCount derives l.Count from one of the buffers. checkLengths then checks the other buffer against it.
func (c *Call) setUniformCount(l *schedule.Layout) error {
	if c.Collective.IsSizedByResult(l.Rank, l.Root) {
		l.Count = c.DstLen / l.Elem
	} else {
		l.Count = c.SrcLen / l.Elem
	}

	// In an AllToAll, both buffers hold one block per rank.
	if c.Collective.HasPairBlocks() {
		if l.Count%l.Ranks != 0 {
			return c.invalidf("src has %d elements, want a multiple of the world size %d", l.Count, l.Ranks)
		}
		l.Count /= l.Ranks
	}
	return nil
}

// setVariableCounts sets the block boundaries of a variable-count collective.
func (p *Planner) setVariableCounts(l *schedule.Layout, c *Call, ends *blockEnds) error {
	if !c.Collective.HasBlocks() {
		return c.invalidf("this collective takes no counts")
	}
	if err := p.setBlockEnds(ends, c); err != nil {
		return err
	}

	l.BlockEnds = ends.send
	if c.Collective.HasPairBlocks() {
		l.RecvBlockEnds = ends.recv
	}
	return nil
}

// CheckOverlap returns an error if dst and src overlap other than in the collective's in-place form.
func CheckOverlap(l *schedule.Layout, dst, src mem.Memory) error {
	if !mem.Overlap(dst, src) {
		return nil
	}
	if l.Collective.HasPairBlocks() {
		return errs.Invalidf("%v: dst and src overlap; this collective has no in-place form", l.Collective)
	}

	// In place, this rank's block has the same address in both buffers. Without blocks, that applies to
	// the whole buffer.
	var srcOff, dstOff int
	fix := "pass the same slice or disjoint slices"
	if l.Collective.HasBlocks() {
		srcOff, _ = l.Source(l.Rank, l.Rank)
		dstOff, _ = l.Result(l.Rank, l.Rank)
		fix = "in place, the shorter slice must be this rank's block of the longer one"
	}
	if src.Address()+uintptr(srcOff) != dst.Address()+uintptr(dstOff) {
		return errs.Invalidf("%v: dst and src overlap; %s", l.Collective, fix)
	}
	return nil
}
