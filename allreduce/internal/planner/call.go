package planner

import (
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// MaxReduceElem is the size in bytes of the largest element that a user-defined operator can reduce.
const MaxReduceElem = 16 << 10

// BarrierCaller is the Caller of the one-byte AllReduce that implements a barrier.
const BarrierCaller = "Barrier"

// A Call holds the arguments that a CompiledCall depends on. It is the cache key, and excludes
// buffer addresses.
type Call struct {
	Collective         schedule.Collective
	Type               reduce.Type
	Op                 reduce.Op
	Root               int
	DstLen, SrcLen     int   // bytes
	Counts, RecvCounts []int // elements
	// Caller names the API call that this collective is a step of, such as "Split". It is empty for
	// the user's own collectives. It is part of the fingerprint, and exempts the collective from
	// the configured algorithm.
	Caller string
}

// Equal reports whether c and d can share a CompiledCall.
func (c *Call) Equal(d *Call) bool {
	return c.DstLen == d.DstLen && c.SrcLen == d.SrcLen && c.Collective == d.Collective &&
		c.Type == d.Type && (c.Op == d.Op || equalExceptFactor(c.Op, d.Op)) && c.Root == d.Root && c.Caller == d.Caller &&
		SameCounts(c.Counts, d.Counts) && SameCounts(c.RecvCounts, d.RecvCounts)
}

// equalExceptFactor reports whether a and b are prescaled forms of the same operator.
func equalExceptFactor(a, b reduce.Op) bool {
	_, scaledA := a.Factor()
	_, scaledB := b.Factor()
	return scaledA && scaledB && a.Unscaled() == b.Unscaled()
}

// SameCounts is like slices.Equal, but distinguishes nil from empty.
func SameCounts(a, b []int) bool { return (a == nil) == (b == nil) && slices.Equal(a, b) }

func (c *Call) hash() uint64 {
	return hashInts(c.DstLen, c.SrcLen, c.Root, int(c.Collective), int(c.Type)) + hashInts(c.Counts...)
}

// hashInts is a word-wise variant of FNV-1a.
func hashInts(values ...int) uint64 {
	h := uint64(14695981039346656037)
	for _, v := range values {
		h = (h ^ uint64(v)) * 1099511628211
		h ^= h >> 32
	}
	return h
}

// fingerprint returns the description of c that the ranks compare.
func (c *Call) fingerprint(j *job.Job) wire.Fingerprint {
	f := wire.Fingerprint{
		Collective: uint8(c.Collective),
		Type:       uint64(c.Type),
		Bytes:      uint64(j.Layout.Count * j.Layout.Elem),
		Root:       uint32(j.Layout.Root),
		Plan:       uint32(j.Program.Hash ^ j.Program.Hash>>32),
		Op:         wire.OpName(c.Caller),
	}
	switch {
	case c.Caller == BarrierCaller:
		f.Collective = wire.Barrier
	case c.Collective.Reduces():
		f.Op, f.Ordered = wire.OpName(c.Op.String()), !c.Op.Commutative()
	}
	switch {
	case c.RecvCounts != nil: // compared pair by pair; see job.Job.PutFingerprint
		f.CountsHash = 1
	case c.Counts != nil:
		f.Bytes, f.CountsHash = uint64(j.Layout.TotalLen()), uint32(hashInts(c.Counts...))|1
	}
	return f
}

func (c *Call) invalidf(format string, args ...any) error {
	return errs.Invalidf("%v: %w", c.Collective, fmt.Errorf(format, args...))
}

// Layout validates c and returns the layout of its buffers, with a single chunk.
func (p *Planner) Layout(c *Call) (schedule.Layout, error) {
	rank, ranks, size := p.cfg.Rank, p.cfg.Query.Ranks, c.Type.Size()
	l := schedule.Layout{Collective: c.Collective, Ranks: ranks, Rank: rank, Chunks: 1, Elem: size}
	if c.Collective.Rooted() {
		l.Root = c.Root
	}
	switch {
	case !c.Collective.Valid():
		return l, errs.Invalidf("request has no valid collective; use a constructor such as AllReduceRequest")
	case size == 0:
		return l, c.invalidf("unknown element type %v", c.Type)
	case l.Root < 0 || l.Root >= ranks:
		return l, c.invalidf("root is %d, want 0 to %d", c.Root, ranks-1)
	case l.HasSource(rank) && c.SrcLen%size != 0, l.HasResult(rank) && c.DstLen%size != 0:
		return l, c.invalidf("src has %d bytes and dst has %d, want multiples of %d (%v)", c.SrcLen, c.DstLen, size, c.Type)
	case c.Collective.Reduces() && size > MaxReduceElem:
		return l, c.invalidf("elements have %d bytes, want at most %d in a reduction", size, MaxReduceElem)
	case c.RecvCounts != nil && (c.Counts == nil || !c.Collective.HasPairBlocks()):
		return l, c.invalidf("RecvCounts is valid only for alltoall, together with Counts")
	}
	setLengths := c.setUniformCount
	if c.Counts != nil {
		setLengths = c.setVariableCounts
	}
	if err := setLengths(&l); err != nil {
		return l, err
	}
	if want := l.SourceLen(rank); l.HasSource(rank) && c.SrcLen != want {
		return l, c.lengthError(&l, "src", c.SrcLen/size, want/size)
	}
	if want := l.ResultLen(rank); l.HasResult(rank) && c.DstLen != want {
		return l, c.lengthError(&l, "dst", c.DstLen/size, want/size)
	}
	if c.Collective.Reduces() && !c.Op.Supports(c.Type) {
		_, err := c.Op.Reducer(c.Type) // gives the reason
		return l, c.invalidf("%w", err)
	}
	if c.Type.Opaque() && !c.Collective.Reduces() { // moved as bytes, so elements can have any size
		l.Count, l.Elem = l.Count*size, 1
	}
	return l, nil
}

func (c *Call) lengthError(l *schedule.Layout, buffer string, have, want int) error {
	reason := "the length of src"
	switch {
	case c.Counts != nil:
		reason = "according to the counts"
	case c.Collective.HasBlocks():
		reason = fmt.Sprintf("%d ranks × %d", l.Ranks, l.Count)
	}
	return c.invalidf("%s has %d elements, want %d (%s)", buffer, have, want, reason)
}

// setUniformCount derives l.Count from the buffer that holds a single block, or from src.
func (c *Call) setUniformCount(l *schedule.Layout) error {
	l.Count = 1 // to compare the shapes of the two buffers
	bytes := c.SrcLen
	if !l.HasSource(l.Rank) || l.HasResult(l.Rank) && l.ResultLen(l.Rank) < l.SourceLen(l.Rank) {
		bytes = c.DstLen
	}
	l.Count = bytes / l.Elem
	if c.Collective.HasPairBlocks() {
		if l.Count%l.Ranks != 0 {
			return c.invalidf("src has %d elements, want a multiple of the world size %d", l.Count, l.Ranks)
		}
		l.Count /= l.Ranks
	}
	return nil
}

// setVariableCounts sets the block boundaries of a variable-count collective.
func (c *Call) setVariableCounts(l *schedule.Layout) (err error) {
	if !c.Collective.HasBlocks() {
		return c.invalidf("this collective takes no counts")
	}
	if l.BlockEnds, err = c.blockEnds(l, c.Counts); err != nil || !c.Collective.HasPairBlocks() {
		return err
	}
	if l.RecvBlockEnds, err = c.blockEnds(l, c.RecvCounts); err != nil {
		return err
	}
	if send, recv := c.Counts[l.Rank], c.RecvCounts[l.Rank]; send != recv {
		return c.invalidf("rank %d sends %d elements to itself but expects %d", l.Rank, send, recv)
	}
	return nil
}

func (c *Call) blockEnds(l *schedule.Layout, counts []int) ([]int, error) {
	if len(counts) != l.Ranks {
		return nil, c.invalidf("got %d counts, want %d (one per rank)", len(counts), l.Ranks)
	}
	limit := math.MaxInt / l.Elem
	for rank, n := range counts {
		if n < 0 || n > limit {
			return nil, c.invalidf("count for rank %d is %d, want 0 to %d", rank, n, limit)
		}
		limit -= n
	}
	return schedule.BlockEnds(counts, l.Elem), nil
}

// CheckOverlap returns an error if dst and src overlap other than in the collective's in-place form.
func CheckOverlap(l *schedule.Layout, dst, src mem.Memory) error {
	if !mem.Overlap(dst, src) {
		return nil
	}
	srcOff, dstOff, fix := 0, 0, "pass the same slice or disjoint slices"
	switch {
	case l.Collective.HasPairBlocks():
		return errs.Invalidf("%v: dst and src overlap; this collective has no in-place form", l.Collective)
	case l.Collective.HasBlocks():
		srcOff, _ = l.Source(l.Rank, l.Rank)
		dstOff, _ = l.Result(l.Rank, l.Rank)
		fix = "in place, the shorter slice must be this rank's block of the longer one"
	}
	if src.Address()+uintptr(srcOff) != dst.Address()+uintptr(dstOff) {
		return errs.Invalidf("%v: dst and src overlap; %s", l.Collective, fix)
	}
	return nil
}
