package allreduce

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/membership"
)

// joinRequest is a process that came when the group was there already, to take the place of one that died.
type joinRequest struct {
	Process, Who string
	Name         string // of the group that it asked for
	LaunchRank   int    // the rank that it was started as
}

// admission lets a newcomer in.
type admission struct {
	Group       uint64
	Rank, Ranks int // its place there
}

func admissionKey(process string) string { return "admission/" + process }

// lateTime is how long a process waits for the next meeting before it asks to be let into the group of
// the last.
const lateTime = 300 * time.Millisecond

// meetLate waits for the next meeting, as after the others have closed a group, or until they let this process into
// the one that they have, whichever comes first.
func meetLate(ctx context.Context, w *membership.World, c Config, turn int) (*Group, error) {
	waiting, stop := context.WithCancelCause(ctx)
	admitted := make(chan []byte, 1)
	var asking sync.WaitGroup
	asking.Go(func() {
		if b := askToBeLetIn(waiting, w, &c); b != nil {
			admitted <- b
			stop(errAdmitted)
		}
	})
	g, err := meetAt(waiting, w, c, turn)
	let := errors.Is(context.Cause(waiting), errAdmitted)
	stop(nil)
	asking.Wait()
	if err == nil || !let {
		return g, err
	}
	var a admission
	if err := json.Unmarshal(<-admitted, &a); err != nil {
		return nil, fmt.Errorf("what lets this process in: %w", err)
	}
	launchRank := c.Rank
	c.Rank, c.WorldSize, c.Tuning.RingOrder = a.Rank, a.Ranks, nil
	w.Retain()
	f := &bootstrap{cfg: c, world: w, id: a.Group, allGather: storeAllGather(w, &c, fmt.Sprintf("%x", a.Group)), launchRank: launchRank}
	return f.run(ctx)
}

// askToBeLetIn returns the admission, or nil when ctx ends before.
func askToBeLetIn(ctx context.Context, w *membership.World, c *Config) []byte {
	select {
	case <-time.After(lateTime):
	case <-ctx.Done():
		return nil
	}
	c.Logger.Info("a group has formed before this process came; it waits for the next one, or for Group.Grow on the ranks of the first", "rank", c.Rank, "name", c.Name)
	arrival, _ := json.Marshal(joinRequest{Process: w.ID(), Who: w.Label(), Name: c.Name, LaunchRank: c.Rank}) // cannot fail: strings and numbers only
	if w.Publish(ctx, membership.Event{Kind: membership.JoinRequest, Process: w.ID(), Text: string(arrival)}) != nil {
		return nil // who meets the others finds out
	}
	b, err := w.Store().Get(ctx, admissionKey(w.ID()))
	if err != nil {
		return nil
	}
	return b
}

var errAdmitted = errors.New("let into a running group")

// arrived remembers a newcomer. The group's World calls it.
func (g *Group) arrived(n membership.Event) {
	var c joinRequest
	if json.Unmarshal([]byte(n.Text), &c) != nil || c.Name != g.cfg.Name {
		return
	}
	g.joinRequests.Lock()
	defer g.joinRequests.Unlock()
	g.joinRequests.waiting = append(g.joinRequests.waiting, c)
}

// gone forgets a newcomer that died.
func (g *Group) gone(process string) {
	g.joinRequests.Lock()
	defer g.joinRequests.Unlock()
	g.joinRequests.waiting = slices.DeleteFunc(g.joinRequests.waiting, func(c joinRequest) bool { return c.Process == process })
}

// admissible are the newcomers whose seats are free, one for each.
func (g *Group) admissible() (in []joinRequest) {
	taken := map[int]bool{}
	for _, m := range g.members {
		taken[m.LaunchRank] = true // also by newcomers that are in already
	}
	g.joinRequests.Lock()
	defer g.joinRequests.Unlock()
	for _, c := range g.joinRequests.waiting {
		if !taken[c.LaunchRank] {
			taken[c.LaunchRank] = true
			in = append(in, c)
		}
	}
	return in
}

// Grow lets in the processes that have joined since the group was made, in the place of ranks that
// died, and returns the group of all: everybody has its old place in the order. If nobody waits it returns g itself,
// for the price of a small Broadcast. All ranks of g must call it, like a collective; between two
// steps of a training, for example. Newcomers get the group from Join. Close g when it returned another.
//
// If it fails, g lives on.
func (g *Group) Grow(ctx context.Context) (*Group, error) {
	in, err := g.agreeOnNewcomers(ctx)
	if err != nil || len(in) == 0 {
		return g, err
	}
	ctx, cancel := g.cfg.joinContext(ctx)
	defer cancel()
	g.grows++
	id := g.childID("grow", g.grows)
	type place struct{ launchRank, rank int } // rank: in g, or -1
	var all []place
	ms := slices.Clone(g.members)
	for rank, m := range g.members {
		all = append(all, place{m.LaunchRank, rank})
	}
	for _, c := range in {
		all = append(all, place{c.LaunchRank, -1})
		ms = append(ms, member{Process: c.Process, Host: c.Who})
	}
	slices.SortStableFunc(all, func(a, b place) int { return cmp.Compare(a.launchRank, b.launchRank) })
	if g.cfg.Rank == 0 {
		for _, c := range in {
			at := slices.Index(all, place{c.LaunchRank, -1})
			b, _ := json.Marshal(admission{Group: id, Rank: at, Ranks: len(all)}) // cannot fail: numbers only
			if _, err := g.world.Store().Put(ctx, admissionKey(c.Process), b); err != nil {
				return nil, err
			}
		}
	}
	for _, c := range in {
		g.gone(c.Process)
	}
	f := g.childBootstrap([]int{g.cfg.Rank}, id)
	f.cfg.Rank, f.cfg.WorldSize, f.cfg.Tuning.RingOrder = slices.Index(all, place{g.members[g.cfg.Rank].LaunchRank, g.cfg.Rank}), len(all), nil
	f.allGather = storeAllGather(g.world, &f.cfg, fmt.Sprintf("%x", id))
	_, era := g.world.Epoch()
	ctx, stop := g.cancelOnFailure(ctx, ms, era)
	defer stop()
	child, err := f.run(ctx)
	if err != nil {
		return nil, fmt.Errorf("grow the group of %d ranks by %d: %w", g.cfg.WorldSize, len(in), err)
	}
	return child, nil
}

// agreeOnNewcomers returns those that rank 0 knows of.
func (g *Group) agreeOnNewcomers(ctx context.Context) (in []joinRequest, err error) {
	var list []byte
	if g.cfg.Rank == 0 {
		if in = g.admissible(); len(in) > 0 {
			list, _ = json.Marshal(in) // cannot fail: strings and numbers only
		}
	}
	list, err = g.broadcastBytes(ctx, "Grow", list, 0)
	if err != nil || len(list) == 0 {
		return nil, err
	}
	err = json.Unmarshal(list, &in)
	return in, err
}
