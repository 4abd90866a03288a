package health

import (
	"context"
	"encoding/json"
	"fmt"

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

func (m *Monitor) history() history {
	h := history{Rank: m.self(), Count: m.Ops.Begun(), Digest: m.Ops.Digest()}
	if last := m.Ops.Call(h.Count); last != nil {
		h.Last = *last
	}
	return h
}

// describeHistory formats h as in "rank 1 closed the group after barrier #7".
func (m *Monitor) describeHistory(h *history) string {
	if h.Count == 0 {
		return fmt.Sprintf("rank %d closed the group without calling a collective", h.Rank)
	}
	return fmt.Sprintf("rank %d closed the group after %s", h.Rank, m.DescribeCall(h.Last))
}

// compareHistories returns an errs.ErrMismatch if a and b differ.
func (m *Monitor) compareHistories(a, b history) error {
	switch {
	case a.Count != b.Count:
		return fmt.Errorf("%w: %s, but %s; they differ in the number of collectives",
			errs.ErrMismatch, m.describeHistory(&a), m.describeHistory(&b))
	case a.Last != b.Last:
		return m.mismatchError(a.Rank, a.Last, b.Rank, b.Last)
	case a.Digest != b.Digest:
		return fmt.Errorf("%w: ranks %d and %d differ in a collective before their last, which was %s",
			errs.ErrMismatch, a.Rank, b.Rank, m.DescribeCall(a.Last))
	}
	return nil
}

// compareWithFirstToClose returns an errs.ErrMismatch if this rank's history differs from that of the
// first rank that closed. It returns nil if the store cannot tell which rank that was.
func (m *Monitor) compareWithFirstToClose(ctx context.Context) error {
	if len(m.gen.Members) == 1 {
		return nil
	}

	own := m.history()
	text, _ := json.Marshal(own) // cannot fail: numbers only
	notice := m.awaitFirstHistory(ctx, string(text))
	if notice.Revision == 0 {
		m.log.Debug("closing without comparing the ranks' calls, because the store has not answered")
		return nil
	}

	var first history
	if err := json.Unmarshal([]byte(notice.Text), &first); err != nil {
		return fmt.Errorf("decode the calls of the first rank that closed: %w", err)
	}
	return m.compareHistories(first, own)
}

// awaitFirstHistory posts own unless another rank was first, and returns the notice that won. It returns
// the zero Notice if the store is unavailable or the monitor stops.
func (m *Monitor) awaitFirstHistory(ctx context.Context, own string) membership.Notice {
	ctx, cancelGrace := WithGrace(ctx)
	defer cancelGrace()
	ctx, cancelTimeout := context.WithTimeout(ctx, m.cfg.PeerTimeout)
	defer cancelTimeout()
	ctx, cancel := m.Bind(ctx)
	defer cancel()

	posted := false
	for {
		// An embedded store delivers its last updates before it ends, so the notice outlives it.
		state := m.gen.State()
		notice := state.Notices[membership.FirstToClose]
		if notice.Revision != 0 || state.StoreErr != nil || ctx.Err() != nil {
			return notice
		}

		if !posted {
			posted = true
			m.tasks.Go(func() { // a slow store must not keep this loop from noticing StoreErr
				_ = m.gen.Post(ctx, membership.FirstToClose, membership.Notice{}, own) // the state shows the outcome
			})
		}
		select {
		case <-state.Changed:
		case <-ctx.Done():
		}
	}
}
