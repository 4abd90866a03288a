package health

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
)

// A rank that receives nothing in a collective cannot check its call, and after the last collective no
// other does it. Closing therefore compares all calls once more. The first rank to close posts its
// history in the store, and every other rank compares its own with that. If any two ranks differ, at
// least one of them differs from the first, and the cost is one message per rank.

// A history summarizes the collectives of a rank that is closing.
type history struct {
	Rank   int // the launch rank
	Count  uint64
	Digest uint64
	Last   wire.Fingerprint // zero if Count is 0
}

func (c *closer) history() history {
	h := history{Rank: c.self(), Count: c.ops.Begun(), Digest: c.ops.Digest()}
	if last := c.ops.Call(h.Count); last != nil {
		h.Last = *last
	}
	return h
}

// compareWithFirstToClose returns an errs.ErrMismatch if this rank's history differs from that of the
// first rank that closed. It returns nil if the store cannot tell which rank that was.
func (c *closer) compareWithFirstToClose(ctx context.Context) error {
	if len(c.members) == 1 {
		return nil
	}

	own := c.history()
	text, _ := json.Marshal(own) // cannot fail: numbers only
	notice := c.awaitFirstHistory(ctx, string(text))
	if notice.Revision == 0 {
		c.log.Debug("closing without comparing the ranks' calls, because the store has not answered")
		return nil
	}

	var first history
	if err := json.Unmarshal([]byte(notice.Text), &first); err != nil {
		return fmt.Errorf("decode the calls of the first rank that closed: %w", err)
	}
	return c.compareHistories(first, own)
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

	// An embedded store delivers its last updates before it ends, so the notice outlives it.
	isPosted := func(s *membership.State) bool { return s.Notices[membership.FirstToClose].Revision != 0 }
	if state := c.gen.State(); !isPosted(&state) {
		posting.Go(func() { // a slow store must not keep AwaitStore from giving it up
			_ = c.gen.Post(ctx, membership.FirstToClose, membership.Notice{}, own) // the state shows the outcome
		})
	}
	return c.gen.AwaitStore(ctx, isPosted).Notices[membership.FirstToClose]
}

// describeHistory formats h as in "rank 1 closed the group after barrier #7".
func (r *roster) describeHistory(h *history) string {
	if h.Count == 0 {
		return fmt.Sprintf("rank %d closed the group without calling a collective", h.Rank)
	}
	return fmt.Sprintf("rank %d closed the group after %s", h.Rank, r.DescribeCall(h.Last))
}

// compareHistories returns an errs.ErrMismatch if a and b differ.
func (r *roster) compareHistories(a, b history) error {
	switch {
	case a.Count != b.Count:
		return fmt.Errorf("%w: %s, but %s; they differ in the number of collectives",
			errs.ErrMismatch, r.describeHistory(&a), r.describeHistory(&b))
	case a.Last != b.Last:
		return r.mismatchError(a.Rank, a.Last, b.Rank, b.Last)
	case a.Digest != b.Digest:
		return fmt.Errorf("%w: ranks %d and %d differ in a collective before their last, which was %s",
			errs.ErrMismatch, a.Rank, b.Rank, r.DescribeCall(a.Last))
	}
	return nil
}
