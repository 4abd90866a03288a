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
	era := -1
	for attempt := 1; ; attempt++ {
		store, now := g.world.Epoch()
		if now != era { // all ranks begin to count anew
			era, attempt = now, 1
		}
		child, err := g.shrink(ctx, store, era, attempt)
		switch {
		case err == nil:
			return child, nil
		case ctx.Err() != nil:
		case errors.Is(err, rendezvous.ErrLost):
			if g.world.WaitFailover(ctx, era) == nil {
				continue
			}
		case errors.Is(err, ErrPeerLost): // another died
			continue
		}
		return nil, fmt.Errorf("shrink the group of %d ranks: %w", g.cfg.WorldSize, err)
	}
}

// shrink is one attempt, which all ranks count alike in each era of the World.
func (g *Group) shrink(ctx context.Context, store rendezvous.Store, era, attempt int) (*Group, error) {
	id := g.childID("shrink", uint64(era)<<32|uint64(attempt))
	left, err := g.agreeOnLeft(ctx, store, era, fmt.Sprintf("shrink/%x", id))
	if err != nil {
		return nil, err
	}
	if !slices.Contains(left, g.cfg.Rank) {
		return nil, fmt.Errorf("%w: %s went on without this one", ErrAborted, rankList(left))
	}
	f := g.childBootstrap(left, id)
	f.allGather = storeAllGather(g.world, &f.cfg, fmt.Sprintf("%x", id))
	var ms []member
	for _, rank := range left {
		ms = append(ms, g.members[rank])
	}
	ctx, stop := g.cancelOnFailure(ctx, ms, era)
	defer stop()
	return f.run(ctx)
}

// agreeOnLeft returns the ranks that are left: those that say so here, once all others are gone. The first
// to see that decides for all.
func (g *Group) agreeOnLeft(ctx context.Context, store rendezvous.Store, era int, where string) (left []int, err error) {
	decision := where + "/left"
	var processes []string
	for _, m := range g.members {
		processes = append(processes, m.Process)
	}
	if _, err := store.PutEphemeral(ctx, fmt.Sprintf("%s/%d", where, g.cfg.Rank), nil); err != nil {
		return nil, err
	}
	begun, told := time.Now(), 2*time.Second
	for pause := time.Millisecond; ; pause = min(2*pause, 50*time.Millisecond) {
		there, err := g.world.Present(ctx, processes) // before the list of who is here: who comes to it meanwhile counts
		if err != nil {
			return nil, err
		}
		keys, err := store.List(ctx, where+"/")
		if err != nil {
			return nil, err
		}
		here, awaited := g.whoIsLeft(there, keys, where)
		if len(awaited) == 0 && !slices.Contains(keys, decision) {
			if err := g.enough(ctx, here, era == 0); err != nil {
				return nil, err
			}
			mine, _ := json.Marshal(here) // cannot fail: numbers only
			if _, err := store.Put(ctx, decision, mine); err != nil {
				return nil, err
			}
		}
		if len(awaited) == 0 || slices.Contains(keys, decision) {
			decided, err := store.Get(ctx, decision)
			if err != nil {
				return nil, err
			}
			return left, json.Unmarshal(decided, &left)
		}
		if waited := time.Since(begun); waited > told {
			told *= 2
			g.cfg.Logger.Warn("ranks that live have not called Shrink", "waiting for", rankList(awaited), "for", waited.Round(time.Second), "here", rankList(here))
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: no call of Shrink on %s", context.Cause(ctx), rankList(awaited))
		}
	}
}

// whoIsLeft lists the ranks that are here, and those that are not although their processes are there.
func (g *Group) whoIsLeft(there map[string]bool, keys []string, where string) (here, awaited []int) {
	for rank, m := range g.members {
		switch {
		case slices.Contains(keys, where+"/"+strconv.Itoa(rank)):
			here = append(here, rank)
		case there[m.Process]:
			awaited = append(awaited, rank)
		}
	}
	return here, awaited
}

// enough returns an error if those that are here may be cut off from others that go on as well. Who fell silent
// may live; whose process ended does not, and who left goes on alone.
func (g *Group) enough(ctx context.Context, here []int, first bool) error {
	if !g.world.HasStandbys() {
		return nil // the store decides who goes on: there is one only
	}
	if err := g.world.Publish(ctx, membership.Event{}); err != nil { // all deaths so far are known then
		return err
	}
	deaths := g.world.LostProcesses()
	var silent []int
	for rank, m := range g.members {
		death, died := deaths[m.Process]
		if !slices.Contains(here, rank) && !death.Exited && (died || !first) { // a new store does not know who left
			silent = append(silent, rank)
		}
	}
	if len(silent) < len(here) || len(silent) == len(here) && first {
		return nil
	}
	return fmt.Errorf("%w: nothing is heard from %s, who may have gone on without %s: is this host's network down?", ErrAborted, rankList(silent), rankList(here))
}

// failureWatcher ends a context when one of some processes dies.
type failureWatcher struct {
	processes map[string]string // who they are
	end       context.CancelCauseFunc
}

// HandleEvent is what the mourner does about news.
func (m *failureWatcher) HandleEvent(n membership.Event) {
	if who, ok := m.processes[n.Process]; ok && n.Kind == membership.ProcessLost {
		m.end(fmt.Errorf("%w: %s: %s", ErrPeerLost, who, n.Text))
	}
}

// cancelOnFailure bounds ctx by the lives of ms: a group with them does not come about when one dies, nor when the
// World's era ends.
func (g *Group) cancelOnFailure(ctx context.Context, ms []member, era int) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	m := &failureWatcher{processes: map[string]string{}, end: cancel}
	for i := range ms {
		m.processes[ms[i].Process] = ms[i].label()
	}
	g.world.Subscribe(m)
	go func() {
		if _ = g.world.WaitFailover(ctx, era); ctx.Err() == nil {
			cancel(rendezvous.ErrLost)
		}
	}()
	return ctx, func() {
		g.world.Unsubscribe(m)
		cancel(nil)
	}
}
