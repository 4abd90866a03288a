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

// admissionDelay is how long a process waits for the next meeting before it asks to be let into the group of
// the last.
const admissionDelay = 300 * time.Millisecond

// joinOrAwaitAdmission waits for the next meeting, as after the others have closed a group, or until they let this process into
// the one that they have, whichever comes first.
func joinOrAwaitAdmission(ctx context.Context, w *membership.World, c Config, generation int) (*Group, error) {
	joinCtx, stop := context.WithCancelCause(ctx)
	admitted := make(chan []byte, 1)
	var wg sync.WaitGroup
	wg.Go(func() {
		if b := requestAdmission(joinCtx, w, &c); b != nil {
			admitted <- b
			stop(errAdmitted)
		}
	})
	g, err := joinGeneration(joinCtx, w, c, generation)
	wasAdmitted := errors.Is(context.Cause(joinCtx), errAdmitted)
	stop(nil)
	wg.Wait()
	if err == nil || !wasAdmitted {
		return g, err
	}
	var a admission
	if err := json.Unmarshal(<-admitted, &a); err != nil {
		return nil, fmt.Errorf("malformed admission record: %w", err)
	}
	launchRank := c.Rank
	c.Rank, c.WorldSize, c.Tuning.RingOrder = a.Rank, a.Ranks, nil
	w.Retain()
	boot := &bootstrap{cfg: c, world: w, id: a.Group, allGather: storeAllGather(w, &c, fmt.Sprintf("%x", a.Group)), launchRank: launchRank}
	return boot.run(ctx)
}

// requestAdmission returns the admission, or nil when ctx ends before.
func requestAdmission(ctx context.Context, w *membership.World, c *Config) []byte {
	select {
	case <-time.After(admissionDelay):
	case <-ctx.Done():
		return nil
	}
	c.Logger.Info("group has already formed, waiting for its ranks to call Grow or to join again", "rank", c.Rank, "name", c.Name)
	request, _ := json.Marshal(joinRequest{Process: w.ID(), Who: w.Label(), Name: c.Name, LaunchRank: c.Rank}) // cannot fail: strings and numbers only
	if w.Publish(ctx, membership.Event{Kind: membership.JoinRequest, Process: w.ID(), Text: string(request)}) != nil {
		return nil // who meets the others finds out
	}
	b, err := w.Store().Get(ctx, admissionKey(w.ID()))
	if err != nil {
		return nil
	}
	return b
}

var errAdmitted = errors.New("admitted to a running group")

// addJoinRequest remembers a newcomer. The group's World calls it.
func (g *Group) addJoinRequest(event membership.Event) {
	var r joinRequest
	if json.Unmarshal([]byte(event.Text), &r) != nil || r.Name != g.cfg.Name {
		return
	}
	g.joinRequests.Lock()
	defer g.joinRequests.Unlock()
	g.joinRequests.waiting = append(g.joinRequests.waiting, r)
}

// removeJoinRequest forgets a newcomer that died.
func (g *Group) removeJoinRequest(process string) {
	g.joinRequests.Lock()
	defer g.joinRequests.Unlock()
	g.joinRequests.waiting = slices.DeleteFunc(g.joinRequests.waiting, func(r joinRequest) bool { return r.Process == process })
}

// admissible are the newcomers whose seats are free, one for each.
func (g *Group) admissible() (joining []joinRequest) {
	taken := map[int]bool{}
	for _, m := range g.members {
		taken[m.LaunchRank] = true // also by newcomers that are in already
	}
	g.joinRequests.Lock()
	defer g.joinRequests.Unlock()
	for _, r := range g.joinRequests.waiting {
		if !taken[r.LaunchRank] {
			taken[r.LaunchRank] = true
			joining = append(joining, r)
		}
	}
	return joining
}

// Grow lets in the processes that have joined since the group was made, in the place of ranks that
// died, and returns the group of all: everybody has its old place in the order. If nobody waits it returns g itself,
// for the price of a small Broadcast. All ranks of g must call it, like a collective; between two
// steps of a training, for example. Newcomers get the group from Join. Close g when it returned another.
//
// If it fails, g lives on.
func (g *Group) Grow(ctx context.Context) (*Group, error) {
	joining, err := g.agreeOnJoinRequests(ctx)
	if err != nil || len(joining) == 0 {
		return g, err
	}
	ctx, cancel := g.cfg.joinContext(ctx)
	defer cancel()
	g.grows++
	id := g.childID("grow", g.grows)
	type entry struct{ launchRank, rank int } // rank: in g, or -1
	var all []entry
	members := slices.Clone(g.members)
	for rank, m := range g.members {
		all = append(all, entry{m.LaunchRank, rank})
	}
	for _, r := range joining {
		all = append(all, entry{r.LaunchRank, -1})
		members = append(members, member{Process: r.Process, Host: r.Who})
	}
	slices.SortStableFunc(all, func(a, b entry) int { return cmp.Compare(a.launchRank, b.launchRank) })
	if g.cfg.Rank == 0 {
		for _, r := range joining {
			rank := slices.Index(all, entry{r.LaunchRank, -1})
			b, _ := json.Marshal(admission{Group: id, Rank: rank, Ranks: len(all)}) // cannot fail: numbers only
			if _, err := g.world.Store().Put(ctx, admissionKey(r.Process), b); err != nil {
				return nil, err
			}
		}
	}
	for _, r := range joining {
		g.removeJoinRequest(r.Process)
	}
	boot := g.childBootstrap([]int{g.cfg.Rank}, id)
	boot.cfg.Rank, boot.cfg.WorldSize, boot.cfg.Tuning.RingOrder = slices.Index(all, entry{g.members[g.cfg.Rank].LaunchRank, g.cfg.Rank}), len(all), nil
	boot.allGather = storeAllGather(g.world, &boot.cfg, fmt.Sprintf("%x", id))
	_, epoch := g.world.Epoch()
	ctx, stop := g.cancelOnFailure(ctx, members, epoch)
	defer stop()
	child, err := boot.run(ctx)
	if err != nil {
		return nil, fmt.Errorf("grow the group of %d ranks by %d: %w", g.cfg.WorldSize, len(joining), err)
	}
	return child, nil
}

// agreeOnJoinRequests returns those that rank 0 knows of.
func (g *Group) agreeOnJoinRequests(ctx context.Context) (joining []joinRequest, err error) {
	var list []byte
	if g.cfg.Rank == 0 {
		if joining = g.admissible(); len(joining) > 0 {
			list, _ = json.Marshal(joining) // cannot fail: strings and numbers only
		}
	}
	list, err = g.broadcastBytes(ctx, "Grow", list, 0)
	if err != nil || len(list) == 0 {
		return nil, err
	}
	err = json.Unmarshal(list, &joining)
	return joining, err
}
