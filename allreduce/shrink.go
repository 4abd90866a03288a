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

// Shrink makes a group of the ranks that are left when others have died: they keep their order, and are
// numbered from 0. All that are left must call it, after a collective has returned an error. It waits for
// those that live and have not called it yet, up to Config.JoinTimeout, and starts again when another dies
// meanwhile. Close g afterwards.
//
// All come to the same result. Ranks that are cut off from the others are left behind: their Shrink
// fails. Where a rank serves the store, these are the smaller part of those that live; of two halves the one without
// that rank. Where the store is elsewhere, they are those that do not reach it.
func (g *Group) Shrink(ctx context.Context) (*Group, error) {
	ctx, cancel := g.cfg.joinContext(ctx)
	defer cancel()
	epoch := -1
	for attempt := 1; ; attempt++ {
		store, current := g.world.Epoch()
		if current != epoch { // all ranks begin to count anew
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
		case errors.Is(err, ErrPeerLost): // another died
			continue
		}
		return nil, fmt.Errorf("shrink the group of %d ranks: %w", g.cfg.WorldSize, err)
	}
}

// tryShrink is one attempt, which all ranks count alike in each era of the World.
func (g *Group) tryShrink(ctx context.Context, store rendezvous.Store, epoch, attempt int) (*Group, error) {
	id := g.childID("shrink", uint64(epoch)<<32|uint64(attempt))
	survivors, err := g.agreeOnSurvivors(ctx, store, epoch, fmt.Sprintf("shrink/%x", id))
	if err != nil {
		return nil, err
	}
	if !slices.Contains(survivors, g.cfg.Rank) {
		return nil, fmt.Errorf("%w: this rank was considered failed, and %s formed a group without it", ErrAborted, rankList(survivors))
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

// agreeOnSurvivors returns the ranks that are left: those that say so here, once all others are gone. The first
// to see that decides for all.
func (g *Group) agreeOnSurvivors(ctx context.Context, store rendezvous.Store, epoch int, prefix string) (survivors []int, err error) {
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
		alive, err := g.world.Present(ctx, processes) // before the list of who is here: who comes to it meanwhile counts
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
			g.cfg.Logger.Warn("waiting for surviving ranks to call Shrink", "missing", rankList(pending), "arrived", rankList(arrived), "elapsed", waited.Round(time.Second))
		}
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %s did not call Shrink", context.Cause(ctx), rankList(pending))
		}
	}
}

// classifyRanks lists the ranks that are here, and those that are not although their processes are there.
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

// checkQuorum returns an error if those that are here may be cut off from others that go on as well. Who fell silent
// may live; whose process ended does not, and who left goes on alone.
func (g *Group) checkQuorum(ctx context.Context, arrived []int, originalStore bool) error {
	if !g.world.HasStandbys() {
		return nil // the store decides who goes on: there is one only
	}
	if err := g.world.Publish(ctx, membership.Event{}); err != nil { // all deaths so far are known then
		return err
	}
	lost := g.world.LostProcesses()
	var unreachable []int
	for rank, m := range g.members {
		event, isLost := lost[m.Process]
		if !slices.Contains(arrived, rank) && !event.Exited && (isLost || !originalStore) { // a new store does not know who left
			unreachable = append(unreachable, rank)
		}
	}
	if len(unreachable) < len(arrived) || len(unreachable) == len(arrived) && originalStore {
		return nil
	}
	return fmt.Errorf("%w: no quorum: cannot reach %s from %s (possible network partition)", ErrAborted, rankList(unreachable), rankList(arrived))
}

// failureWatcher ends a context when one of some processes dies.
type failureWatcher struct {
	processes map[string]string // who they are
	cancel    context.CancelCauseFunc
}

// HandleEvent is what the mourner does about news.
func (w *failureWatcher) HandleEvent(event membership.Event) {
	if label, ok := w.processes[event.Process]; ok && event.Kind == membership.ProcessLost {
		w.cancel(fmt.Errorf("%w: %s: %s", ErrPeerLost, label, event.Text))
	}
}

// cancelOnFailure bounds ctx by the lives of ms: a group with them does not come about when one dies, nor when the
// World's era ends.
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
