package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/gobvalue"
)

// A valueCall is one rank's part in a collective on Go values, or in an Exchange.
//
// A rank that has a problem of its own, such as a value that it cannot encode, must not simply return, because the
// other ranks would wait for it. It announces the problem in place of a length. Every rank sees the announcements
// of all ranks, so all take the same path. Suppose that rank 2 passes a nil pointer to AllGatherValue:
//
//  1. The ranks gather their announcements. That of rank 2 has lengthOfFailure.
//  2. Instead of gathering the values, all ranks run a broadcast, in which rank 2 sends the text of its error.
//  3. All ranks return that error, or their own problem if they have one. They have run the same collectives, so
//     the group remains usable.
//
// Decoding can fail on some ranks only, so a call that decodes ends with a second round of announcements.
type valueCall struct {
	sizedCall
	typ  *gobvalue.Type
	root int // 0 if the call has none
}

// An announcement is what a rank tells another before it sends a value. It is part of the wire format.
type announcement struct {
	Type   uint64 // gobvalue.Type.ID
	Root   uint32
	Length uint32 // in bytes, or lengthOfFailure
}

// lengthOfFailure is the length that a rank announces if it has a problem.
const lengthOfFailure = 1<<32 - 1

func newValueCall[T any](g *Group, caller wire.Caller, root int) valueCall {
	sized := sizedCall{g: g, caller: caller, limit: MaxValueSize}
	return valueCall{sizedCall: sized, typ: gobvalue.TypeOf[T](), root: root}
}

// checkRoot returns this rank's problem if its root is not a rank of the group.
func (c valueCall) checkRoot() error {
	if c.root < 0 || c.root >= c.g.size {
		return fmt.Errorf("root is %d, want 0 to %d", c.root, c.g.size-1)
	}
	return nil
}

// announcement returns the announcement of length bytes, or of problem if that is not nil.
func (c valueCall) announcement(length int, problem error) announcement {
	a := announcement{Type: c.typ.ID, Root: uint32(c.root), Length: uint32(length)}
	if problem != nil {
		a.Length = lengthOfFailure
	}
	return a
}

// announce tells all ranks that this rank has length bytes, or that it has a problem. It returns the lengths of all
// ranks, which the caller must still check. If any rank has a problem, it returns an error on all ranks.
func (c valueCall) announce(ctx context.Context, length int, problem error) ([]int, error) {
	all := make([]announcement, c.g.size)
	all[c.g.rank] = c.announcement(length, problem)
	if err := c.g.doAs(ctx, c.caller, AllGatherRequest(all, all[c.g.rank:][:1])); err != nil {
		return nil, err
	}
	if err := c.judge(ctx, all, problem); err != nil {
		return nil, err
	}

	lengths := make([]int, len(all))
	for rank := range all {
		lengths[rank] = int(all[rank].Length)
	}
	return lengths, nil
}

// judge returns an error unless the call can go on after the announcements of all ranks. problem is this rank's.
func (c valueCall) judge(ctx context.Context, all []announcement, problem error) error {
	if rank := slices.IndexFunc(all, func(a announcement) bool { return a.Type != all[0].Type }); rank >= 0 {
		return c.reportMismatch(ctx, rank, "the type", c.typ.Label)
	}

	// An invalid root differs from the valid ones too, but must leave the group usable. Problems therefore come first.
	if rank := slices.IndexFunc(all, func(a announcement) bool { return a.Length == lengthOfFailure }); rank >= 0 {
		return c.reportProblem(ctx, rank, problem)
	}
	if rank := slices.IndexFunc(all, func(a announcement) bool { return a.Root != all[0].Root }); rank >= 0 {
		return c.reportMismatch(ctx, rank, "the root", fmt.Sprint("root ", c.root))
	}
	return nil
}

// reportProblem returns the problem of rank on all ranks that have none themselves. own is this rank's problem, if
// it has one.
func (c valueCall) reportProblem(ctx context.Context, rank int, own error) error {
	text, err := c.broadcast(ctx, problemText(own), rank)
	if err != nil {
		return err
	}

	if own != nil {
		return c.g.problemError(c.name(), c.g.rank, own)
	}
	return c.g.problemError(c.name(), rank, errors.New(string(text)))
}

// reportMismatch aborts the group because rank differs from rank 0 in an argument. own describes this rank's
// value of that argument.
func (c valueCall) reportMismatch(ctx context.Context, rank int, argument, own string) error {
	all, err := c.allGather(ctx, []byte(own))
	if err != nil {
		return err
	}

	first := c.g.member(0).LaunchRank
	other := c.g.member(rank).LaunchRank
	return c.g.abortBecauseOf(rank, fmt.Errorf("%w: rank %d called %s with %s, rank %d with %s; they differ in %s",
		ErrMismatch, first, c.name(), all[0], other, all[rank], argument))
}

// maxProblemText limits the text that a rank sends about its problem. An error of the program's own GobEncode method
// could otherwise quote a whole value.
const maxProblemText = 1 << 10

// problemText returns what the other ranks are told about problem, which may be nil.
func problemText(problem error) []byte {
	if problem == nil {
		return nil
	}
	return fmt.Appendf(nil, "%.*s", maxProblemText, problem)
}

// problemError returns the error of the named call, in which rank has had a problem.
func (g *Group) problemError(name string, rank int, problem error) error {
	return errs.Invalidf("%s: rank %d: %w", name, g.member(rank).LaunchRank, problem)
}
