package health

import (
	"fmt"
	"strconv"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/reduce"
)

// mismatchError returns an errs.ErrMismatch that describes the calls of two launch ranks.
func (r *roster) mismatchError(rank int, own wire.Fingerprint, peer int, theirs wire.Fingerprint) error {
	difference := firstDifference(own, theirs)
	if own.Collective == wire.P2P && theirs.Collective == wire.P2P { // the receiver is the one that compares them
		return fmt.Errorf("%w: rank %d expected %s, but got %s; they differ in %s",
			errs.ErrMismatch, rank, r.DescribeCall(own), r.DescribeCall(theirs), difference)
	}
	return fmt.Errorf("%w: rank %d called %s, rank %d called %s; they differ in %s",
		errs.ErrMismatch, rank, r.DescribeCall(own), peer, r.DescribeCall(theirs), difference)
}

// DescribeCall formats f as in "allreduce #7 of 10 float32 with sum". All ranks describe it alike.
func (r *roster) DescribeCall(f wire.Fingerprint) string {
	collective := schedule.Collective(f.Collective)
	text := fmt.Sprintf("%s #%d", record.CallName(&f), f.Seq)

	// If f.Caller is set, the collective is one step of a larger call such as Split. Its count and type are
	// internal and would confuse the user, so show only what the program has passed.
	if f.Caller == wire.BroadcastBytes {
		return text + " with root " + r.describeRoot(int(f.Root))
	}
	if f.Caller != wire.NoCaller {
		return text
	}

	datatype := reduce.Type(f.Type)
	elemSize := max(datatype.Size(), 1) // a peer may have sent an unknown type
	text += fmt.Sprintf(" of %d %v", f.Bytes/uint64(elemSize), datatype)

	// These fingerprints describe one message, and Root is its sender.
	isAllToAllV := f.Collective == uint8(schedule.AllToAll) && f.CountsHash != 0
	if f.Collective == wire.P2P || isAllToAllV {
		return text + fmt.Sprintf(" from rank %d", r.LaunchRank(int(f.Root)))
	}

	if op := f.OpString(); op != "" {
		text += " with " + op
	}
	if f.Ordered {
		text += " (which does not commute)"
	}
	if collective.Rooted() {
		text += " with root " + r.describeRoot(int(f.Root))
	}
	return text
}

// describeRoot formats a root argument, which may come from a peer and be out of range. It returns just the
// number if that is also the root's launch rank, and otherwise a description with both ranks.
func (r *roster) describeRoot(root int) string {
	if !r.isMember(root) || r.Process(root).Group == "" {
		return strconv.Itoa(root)
	}
	return r.Process(root).String()
}

// firstDifference names the most significant field in which a and b differ.
func firstDifference(a, b wire.Fingerprint) string {
	switch {
	case a.Collective != b.Collective, a.Caller != b.Caller:
		return "the collective"
	case a.Type != b.Type:
		return "the type"
	case a.Op != b.Op:
		return "the operator"
	case a.Ordered != b.Ordered:
		return "whether the operator commutes"
	case a.Root != b.Root:
		return "the root"
	case a.Bytes != b.Bytes:
		return "the count"
	case a.CountsHash != b.CountsHash:
		return "the per-rank counts"
	case a.Seq != b.Seq:
		return "the number of preceding calls"
	}
	return fmt.Sprintf("the plan (hashes %08x and %08x); run the same build on all ranks", a.Plan, b.Plan)
}
