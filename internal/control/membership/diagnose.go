package membership

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// diagnosisTimeout limits optional store calls after an operation has already failed or finished.
const diagnosisTimeout = time.Second

// diagnose adds to a timeout the ranks that this node was waiting for. It returns other errors unchanged.
func (n *Node) diagnose(ctx context.Context, err error, arrived func(*presence) bool) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if acceptErr := n.store.AcceptError(); acceptErr != nil {
		err = fmt.Errorf("%w: the store server in this process cannot accept connections: %w", err, acceptErr)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), diagnosisTimeout)
	defer cancel()
	var v view
	kvs, _, listErr := n.store.List(ctx, n.prefix)
	if listErr = errors.Join(listErr, v.apply(n.prefix, rendezvous.Update{Put: kvs})); listErr != nil {
		return fmt.Errorf("%w (cannot list the missing ranks: %w)", err, listErr)
	}
	t, self := v.tally(), &n.m.self
	if members := v.record.value.Members; !t.abandoned() && v.record.value.Rank(self.ID) < 0 {
		if i, taken := findSlot(members, self.Slot); taken && t.requests[i] != nil {
			return fmt.Errorf("%w: %w", err, duplicate{members[i], *self}.err())
		}
		return fmt.Errorf("%w: the group is already running, and its ranks have neither called Grow nor closed it", err)
	}
	if dup := v.duplicateOf(self); dup != nil {
		return fmt.Errorf("%w: %w", err, dup)
	}
	size, missing := t.awaited(self.WorldSize, arrived)
	return &rendezvous.MissingError{WorldSize: size, Missing: missing, Err: err}
}

// awaited returns the members that have not arrived or, before the group forms, the empty slots.
func (t *tally) awaited(worldSize int, arrived func(*presence) bool) (size int, ranks []int) {
	if t.abandoned() {
		candidates, _ := t.candidates()
		for slot := range worldSize {
			if _, ok := findSlot(candidates, slot); !ok {
				ranks = append(ranks, slot)
			}
		}
		return worldSize, ranks
	}
	excluded := t.excluded()
	for rank, p := range t.requests {
		if p != nil && !excluded[rank] && !arrived(p) {
			ranks = append(ranks, rank)
		}
	}
	return len(t.requests), ranks
}

func (d duplicate) err() error {
	return &rendezvous.DuplicateRankError{Rank: d.first.Slot, First: d.first.Label(), Second: d.second.Label()}
}

// duplicateOf returns an error if an earlier join request holds self's slot.
func (v *view) duplicateOf(self *Member) error {
	for _, d := range v.duplicates.value {
		if d.second.ID == self.ID {
			return d.err()
		}
	}
	return nil
}

// A progressReporter logs why Next is still waiting.
type progressReporter struct {
	n     *Node
	start time.Time
	next  time.Duration // when to log again
}

// report logs at doubling intervals. It returns an error if another process has held this one's slot
// for longer than the lease of a crashed process can last.
func (r *progressReporter) report() error {
	n, waited := r.n, time.Since(r.start)
	n.mu.Lock()
	defer n.mu.Unlock()
	m := &n.m
	if err := m.public.duplicateOf(&m.self); err != nil && waited > n.ttl+n.ttl/5 {
		return err
	}
	if waited < r.next {
		return nil
	}
	r.next = 2 * waited
	t := m.all.tally()
	size, missing := t.awaited(m.self.WorldSize, hasVoted)
	switch waited = waited.Round(time.Second); {
	case m.current.ID == 0 && m.public.record.value.Rank(m.public.coordinator.value) >= 0:
		n.log.Info("the group is already running; waiting until its ranks call Grow or close it", "rank", m.self.Slot, "for", waited)
	case !m.all.loaded || len(missing) == 0:
	case t.abandoned():
		n.log.Info("waiting for ranks: "+rendezvous.FormatMissing(size, missing), "for", waited)
	case m.current.ID != 0:
		n.log.Warn("waiting for ranks to call Shrink or Grow, or for their leases to expire", "ranks", missing, "for", waited)
	}
	return nil
}
