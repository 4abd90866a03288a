package health

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// Ranks check each other's calls by the fingerprints in a collective's messages, but that does not reveal every
// mismatch. A rank that receives nothing, such as the root of a Broadcast, has nothing to check. And if
// collectives overlap, a rank can go on past a message that nobody ever receives.
//
// Ranks therefore also compare their histories, which list their latest collectives. One rank posts its history
// in the store, and every other rank compares its own with it. If any two ranks differ, at least one of them
// differs from the posted history, so one message per rank suffices.
//
// A history is posted with each status query, and by the first rank that closes. If the group is replaced instead, the
// histories are part of the votes; see digests.go and membership.History.

// historyLength is the number of calls that a history describes. If a mismatch holds up a rank's oldest call,
// the mismatched call is one that a peer has overlapped with that call. The history therefore has room for the
// calls that two ranks can have in flight.
const historyLength = 2 * job.MaxInFlight

// A history describes the latest collectives of a rank.
type history struct {
	Rank  int    // the launch rank
	Calls []byte // encoded fingerprints, oldest first

	// These fields summarize all collectives, and are set only by a rank that is closing.
	count, digest uint64
}

// history returns this rank's history, without the summary.
func (b *blamer) history() history {
	h := history{Rank: b.self()}
	for _, call := range slices.Backward(b.ops.Calls(historyLength)) {
		h.add(call)
	}
	return h
}

func (h *history) add(call wire.Fingerprint) {
	var encoded [wire.FingerprintSize]byte
	call.Put(encoded[:])
	h.Calls = append(h.Calls, encoded[:]...)
}

// calls decodes h.Calls, as far as they are valid.
func (h *history) calls() (calls []wire.Fingerprint) {
	for rest := h.Calls; len(rest) >= wire.FingerprintSize; rest = rest[wire.FingerprintSize:] {
		call, err := wire.ParseFingerprint(rest)
		if err != nil {
			break
		}
		calls = append(calls, call)
	}
	return calls
}

// includes reports whether h describes collective seq.
func (h *history) includes(seq uint64) bool {
	return slices.ContainsFunc(h.calls(), func(call wire.Fingerprint) bool { return call.Seq == seq })
}

// findMismatch returns an errs.ErrMismatch for the first call of h that this rank has made differently, or nil.
func (b *blamer) findMismatch(h *history) error {
	for _, theirs := range h.calls() {
		own := b.ops.Call(theirs.Seq)
		switch {
		case own == nil || *own == theirs:
		case h.Rank < b.self(): // both ranks may find it, and should describe it alike
			return b.mismatchError(h.Rank, theirs, b.self(), *own)
		default:
			return b.mismatchError(b.self(), *own, h.Rank, theirs)
		}
	}
	return nil
}

// maySignalMismatch reports whether a transport can fail with err because the ranks' calls differ.
func maySignalMismatch(err error) bool {
	return errors.Is(err, transport.ErrTruncated) || errors.Is(err, transport.ErrProtocol)
}

// findMismatchWithClosed is findMismatch for the history that the first rank to close has left in the store, if
// there is one. A rank that has left answers no query, so this is the only way to compare with it.
func (b *blamer) findMismatchWithClosed(state *membership.State) error {
	first, _ := membership.ParseHistory(state.Notices[membership.FirstToClose].Text) // otherwise it has no calls
	return b.findMismatch(new(latestOf(&first)))
}

// hasFirstHistory reports whether state holds the history of the first rank that closed.
func hasFirstHistory(state *membership.State) bool {
	return state.Notices[membership.FirstToClose].Revision != 0
}

// compareWithFirstToClose returns an errs.ErrMismatch if this rank's history differs from that of the
// first rank that closed. It returns nil if the store cannot tell which rank that was.
func (c *closer) compareWithFirstToClose(ctx context.Context) error {
	if len(c.members) == 1 {
		return nil
	}

	own := c.History()
	notice := c.awaitFirstHistory(ctx, own.Text())
	if notice.Revision == 0 {
		c.log.Debug("closing without comparing the ranks' calls, because the store has not answered")
		return nil
	}

	first, err := membership.ParseHistory(notice.Text)
	if err != nil {
		return fmt.Errorf("decode the calls of the first rank that closed: %w", err)
	}
	return c.compareHistories(new(latestOf(&first)), new(latestOf(&own)))
}

// awaitFirstHistory posts own unless another rank was first, and returns the notice that won. It returns
// the zero Notice if the store is unavailable or the monitor stops.
func (c *closer) awaitFirstHistory(ctx context.Context, own string) membership.Notice {
	var posting sync.WaitGroup
	defer posting.Wait()
	ctx, cancelGrace := WithGrace(ctx)
	defer cancelGrace()
	ctx, cancelTimeout := c.gen.WithLimit(ctx, c.cfg.PeerTimeout, nil)
	defer cancelTimeout()
	ctx, cancel := c.Bind(ctx)
	defer cancel()

	// Post only if no rank has done so yet. The state has an earlier rank's notice even if that rank ran the
	// embedded store and has exited, because a store delivers its last updates before it ends.
	if state := c.gen.State(); !hasFirstHistory(&state) {
		posting.Go(func() { // a slow store must not keep AwaitStore from giving it up
			_, _ = c.gen.Post(ctx, membership.FirstToClose, membership.Notice{}, own) // the state shows the outcome
		})
	}
	return c.gen.AwaitStore(ctx, hasFirstHistory).Notices[membership.FirstToClose]
}

// describeClose formats h as in "rank 1 closed the group after barrier #7".
func (r *roster) describeClose(h *history) string {
	calls := h.calls()
	if len(calls) == 0 {
		return fmt.Sprintf("rank %d closed the group without calling a collective", h.Rank)
	}
	return fmt.Sprintf("rank %d closed the group after %s", h.Rank, r.DescribeCall(calls[len(calls)-1]))
}

// compareHistories returns an errs.ErrMismatch if this rank's history differs from first.
func (c *closer) compareHistories(first, own *history) error {
	if first.count != own.count {
		return fmt.Errorf("%w: %s, but %s; they differ in the number of collectives",
			errs.ErrMismatch, c.describeClose(first), c.describeClose(own))
	}
	if first.digest == own.digest {
		return nil
	}

	if err := c.findMismatch(first); err != nil {
		return err
	}
	return fmt.Errorf("%w: ranks %d and %d differ in a collective before their last %d",
		errs.ErrMismatch, first.Rank, own.Rank, historyLength)
}
