package allreduce

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// Shrink returns a new group of the ranks that have survived a failure, like MPI_Comm_shrink in
// ULFM. The ranks keep their relative order and are renumbered from 0. Every surviving rank must
// call Shrink after an operation has failed, and should close g afterward. Shrink waits up to
// Config.JoinTimeout for the other survivors, and retries if another rank fails in the meantime.
//
// All ranks on which Shrink succeeds agree on the members. In a network partition, it succeeds on
// at most one side. If a rank serves the store, that is the side with the majority of the surviving
// ranks or, in a tie, the side with the store. With an external store, it is the side that can
// reach the store.
func (g *Group) Shrink(ctx context.Context) (*Group, error) {
	ctx, cancel := g.cfg.joinContext(ctx)
	defer cancel()
	epoch := -1
	for attempt := 1; ; attempt++ {
		store, current := g.world.Epoch()
		if current != epoch { // after a store failover, all ranks restart the count
			epoch, attempt = current, 1
		}
		child, err := g.tryShrink(ctx, store, epoch, attempt)
		switch {
		case err == nil:
			return child, nil
		case ctx.Err() != nil:
		case errors.Is(err, rendezvous.ErrLost):
			if g.world.WaitFailover(ctx, epoch) == nil {
				continue
			}
		case errors.Is(err, ErrPeerLost): // another rank failed
			continue
		}
		return nil, fmt.Errorf("shrink the group of %d ranks: %w", g.cfg.WorldSize, err)
	}
}

// tryShrink makes one attempt to form the group of survivors. epoch and attempt determine the
// group's ID and are the same on all ranks.
func (g *Group) tryShrink(ctx context.Context, store rendezvous.Store, epoch, attempt int) (*Group, error) {
	id := g.childID("shrink", uint64(epoch)<<32|uint64(attempt))
	survivors, err := g.agreeOnSurvivors(ctx, store, epoch, fmt.Sprintf("shrink/%x", id))
	if err != nil {
		return nil, err
	}
	if !slices.Contains(survivors, g.cfg.Rank) {
		return nil, fmt.Errorf("%w: this rank was considered failed, and %s formed a group without it",
			ErrAborted, rankList(survivors))
	}
	b := g.childBootstrap(survivors, id)
	b.allGather = storeAllGather(g.world, &b.cfg, fmt.Sprintf("%x", id))
	var members []member
	for _, rank := range survivors {
		members = append(members, g.members[rank])
	}
	ctx, stop := g.cancelOnFailure(ctx, members, epoch)
	defer stop()
	return b.run(ctx)
}

// agreeOnSurvivors announces this rank under prefix, and waits until every other rank has done so
// or has disconnected from the store. The first rank to observe that writes the list that all ranks
// return.
func (g *Group) agreeOnSurvivors(
	ctx context.Context, store rendezvous.Store, epoch int, prefix string,
) (survivors []int, err error) {
	decision := prefix + "/left"
	var processes []string
	for _, m := range g.members {
		processes = append(processes, m.Process)
	}
	if _, err := store.PutEphemeral(ctx, fmt.Sprintf("%s/%d", prefix, g.cfg.Rank), nil); err != nil {
		return nil, err
	}
	start, warnAfter := time.Now(), 2*time.Second
	for backoff := time.Millisecond; ; backoff = min(2*backoff, 50*time.Millisecond) {
		alive, err := g.world.Present(ctx, processes) // before List, so that no arriving rank is missed
		if err != nil {
			return nil, err
		}
		keys, err := store.List(ctx, prefix+"/")
		if err != nil {
			return nil, err
		}
		arrived, pending := g.classifyRanks(alive, keys, prefix)
		if len(pending) == 0 && !slices.Contains(keys, decision) {
			if err := g.checkQuorum(ctx, arrived, epoch == 0); err != nil {
				return nil, err
			}
			proposal, _ := json.Marshal(arrived) // cannot fail: numbers only
			if _, err := store.Put(ctx, decision, proposal); err != nil {
				return nil, err
			}
		}
		if len(pending) == 0 || slices.Contains(keys, decision) {
			decided, err := store.Get(ctx, decision)
			if err != nil {
				return nil, err
			}
			return survivors, json.Unmarshal(decided, &survivors)
		}
		if waited := time.Since(start); waited > warnAfter {
			warnAfter *= 2
			g.cfg.Logger.Warn("waiting for surviving ranks to call Shrink",
				"missing", rankList(pending), "arrived", rankList(arrived), "elapsed", waited.Round(time.Second))
		}
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %s did not call Shrink", context.Cause(ctx), rankList(pending))
		}
	}
}

// classifyRanks returns the ranks that have called Shrink, and the live ranks that have not.
func (g *Group) classifyRanks(alive map[string]bool, keys []string, prefix string) (arrived, pending []int) {
	for rank, m := range g.members {
		switch {
		case slices.Contains(keys, prefix+"/"+strconv.Itoa(rank)):
			arrived = append(arrived, rank)
		case alive[m.Process]:
			pending = append(pending, rank)
		}
	}
	return arrived, pending
}

// checkQuorum returns an error if the unreachable ranks could form a group of their own. Ranks that
// are known to have exited or left do not count. The side with the original store wins a tie.
func (g *Group) checkQuorum(ctx context.Context, arrived []int, originalStore bool) error {
	if !g.world.HasStandbys() {
		return nil // without failover, only one side can reach a store
	}
	if err := g.world.Publish(ctx, membership.Event{}); err != nil { // catch up with the event log
		return err
	}
	lost := g.world.LostProcesses()
	var unreachable []int
	for rank, m := range g.members {
		event, isLost := lost[m.Process]
		// After a failover, the store has no record of the ranks that left gracefully.
		if !slices.Contains(arrived, rank) && !event.Exited && (isLost || !originalStore) {
			unreachable = append(unreachable, rank)
		}
	}
	if len(unreachable) < len(arrived) || len(unreachable) == len(arrived) && originalStore {
		return nil
	}
	return fmt.Errorf("%w: no quorum: cannot reach %s from %s (possible network partition)",
		ErrAborted, rankList(unreachable), rankList(arrived))
}

// A failureWatcher cancels a context when any of a set of processes fails.
type failureWatcher struct {
	processes map[string]string // labels by process ID
	cancel    context.CancelCauseFunc
}

// HandleEvent implements membership.Listener.
func (w *failureWatcher) HandleEvent(event membership.Event) {
	if label, ok := w.processes[event.Process]; ok && event.Kind == membership.ProcessLost {
		w.cancel(fmt.Errorf("%w: %s: %s", ErrPeerLost, label, event.Text))
	}
}

// cancelOnFailure returns a context that is canceled when any of members fails or the store of the
// given epoch is lost, and a function that releases it.
func (g *Group) cancelOnFailure(ctx context.Context, members []member, epoch int) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	w := &failureWatcher{processes: map[string]string{}, cancel: cancel}
	for i := range members {
		w.processes[members[i].Process] = members[i].label()
	}
	g.world.Subscribe(w)
	go func() {
		if _ = g.world.WaitFailover(ctx, epoch); ctx.Err() == nil {
			cancel(rendezvous.ErrLost)
		}
	}()
	return ctx, func() {
		g.world.Unsubscribe(w)
		cancel(nil)
	}
}
