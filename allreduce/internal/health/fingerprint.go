package health

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// CheckFingerprint returns an error if the fingerprint received from peer differs from this rank's.
func (m *Monitor) CheckFingerprint(peer int, own, received []byte) error {
	theirs, err := wire.ParseFingerprint(received)
	if err != nil {
		return m.Blame(peer, fmt.Errorf("%w: %w", transport.ErrProtocol, err))
	}
	mine, err := wire.ParseFingerprint(own)
	if err != nil {
		return err
	}

	if mine == theirs {
		return nil
	}
	return mismatchError(m.self(), mine, m.LaunchRank(peer), theirs)
}

// mismatchError returns an errs.ErrMismatch that describes the calls of two launch ranks.
func mismatchError(rank int, own wire.Fingerprint, peer int, theirs wire.Fingerprint) error {
	return fmt.Errorf("%w: rank %d called %s, rank %d called %s; they differ in %s",
		errs.ErrMismatch, rank, DescribeCall(own), peer, DescribeCall(theirs), firstDifference(own, theirs))
}

// DescribeCall formats f as in "allreduce #7 of 10 float32 with sum".
func DescribeCall(f wire.Fingerprint) string {
	collective := schedule.Collective(f.Collective)

	if isStep(&f) {
		return fmt.Sprintf("%s #%d (%v with root %d)", f.OpString(), f.Seq, collective, f.Root)
	}

	text := fmt.Sprintf("%s #%d", CallName(&f), f.Seq)
	if f.Collective == wire.Barrier {
		return text
	}

	datatype := reduce.Type(f.Type)
	elemSize := max(datatype.Size(), 1) // a peer may have sent an unknown type
	text += fmt.Sprintf(" of %d %v", f.Bytes/uint64(elemSize), datatype)

	// These fingerprints describe one message, and Root is its sender.
	isAllToAllV := f.Collective == uint8(schedule.AllToAll) && f.CountsHash != 0
	if f.Collective == wire.P2P || isAllToAllV {
		return text + fmt.Sprintf(" from rank %d", f.Root)
	}

	if op := f.OpString(); op != "" {
		text += " with " + op
	}
	if f.Ordered {
		text += " (which does not commute)"
	}
	if collective.Rooted() {
		text += fmt.Sprintf(" with root %d", f.Root)
	}
	return text
}

// isStep reports whether f is a step of another API call, such as Split. Such a collective only moves
// data, so the field for the operator holds the name of the call, followed by any arguments.
func isStep(f *wire.Fingerprint) bool {
	collective := schedule.Collective(f.Collective)
	return f.Op[0] != 0 && collective.Valid() && !collective.Reduces()
}

// composedCalls lists the API calls that have collectives as steps.
var composedCalls = []string{observe.BroadcastBytes, observe.Split, observe.Sub, observe.Grow}

// messagesName names a wait for any number of sends and receives.
const messagesName = "send/recv"

// CallName returns the name of the API call that has led to f. It does not allocate.
func CallName(f *wire.Fingerprint) string {
	switch {
	case f.Collective == wire.Barrier:
		return "barrier"
	case f.Collective == wire.P2P:
		return messagesName
	case isStep(f):
		isCaller := func(name string) bool { return string(f.Op[:len(name)]) == name }
		if i := slices.IndexFunc(composedCalls, isCaller); i >= 0 {
			return composedCalls[i]
		}
	}
	return schedule.Collective(f.Collective).String()
}

// firstDifference names the most significant field in which a and b differ.
func firstDifference(a, b wire.Fingerprint) string {
	switch {
	case a.Collective != b.Collective:
		return "the collective"
	case a.Type != b.Type:
		return "the type"
	case a.Op != b.Op && !schedule.Collective(a.Collective).Reduces(): // see DescribeCall
		return "the call or its arguments"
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
