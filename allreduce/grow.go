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

// A joinRequest is published by a restarted process that wants to join a running group.
type joinRequest struct {
	Process    string // see member.Process
	Label      string `json:"Who"` // host name and process ID
	Name       string // Config.Name of the group
	LaunchRank int    // see member.LaunchRank
}

// An admission is rank 0's reply to a joinRequest.
type admission struct {
	Group       uint64
	Rank, Ranks int // the process's rank in the new group, and that group's size
}

func admissionKey(process string) string { return "admission/" + process }

// admissionDelay is how long a process waits for a new rendezvous before it also asks to join the
// running group.
const admissionDelay = 300 * time.Millisecond

// joinOrAwaitAdmission joins when a group of the same name has already formed. The other ranks may
// either call Join again or admit this process with Grow, so it waits for both.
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
	boot := &bootstrap{cfg: c, world: w, id: a.Group, launchRank: launchRank}
	boot.allGather = storeAllGather(w, &c, fmt.Sprintf("%x", a.Group))
	return boot.run(ctx)
}

// requestAdmission publishes a joinRequest and returns the encoded admission. It returns nil if ctx
// is done or the store fails.
func requestAdmission(ctx context.Context, w *membership.World, c *Config) []byte {
	select {
	case <-time.After(admissionDelay):
	case <-ctx.Done():
		return nil
	}
	c.Logger.Info("group has already formed, waiting for its ranks to call Grow or to join again", "rank", c.Rank, "name", c.Name)
	request, _ := json.Marshal(joinRequest{Process: w.ID(), Label: w.Label(), Name: c.Name, LaunchRank: c.Rank}) // cannot fail
	if w.Publish(ctx, membership.Event{Kind: membership.JoinRequest, Process: w.ID(), Text: string(request)}) != nil {
		return nil // the concurrent rendezvous reports store errors
	}
	b, err := w.Store().Get(ctx, admissionKey(w.ID()))
	if err != nil {
		return nil
	}
	return b
}

var errAdmitted = errors.New("admitted to a running group")

// addJoinRequest records the request in event if it is for this group.
func (g *Group) addJoinRequest(event membership.Event) {
	var r joinRequest
	if json.Unmarshal([]byte(event.Text), &r) != nil || r.Name != g.cfg.Name {
		return
	}
	g.joinRequests.Lock()
	defer g.joinRequests.Unlock()
	g.joinRequests.waiting = append(g.joinRequests.waiting, r)
}

// removeJoinRequest drops the request of a process that has failed or been admitted.
func (g *Group) removeJoinRequest(process string) {
	g.joinRequests.Lock()
	defer g.joinRequests.Unlock()
	g.joinRequests.waiting = slices.DeleteFunc(g.joinRequests.waiting, func(r joinRequest) bool { return r.Process == process })
}

// admissible returns the oldest request for each launch rank that is missing from the group.
func (g *Group) admissible() (joining []joinRequest) {
	taken := map[int]bool{}
	for _, m := range g.members {
		taken[m.LaunchRank] = true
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

// Grow admits restarted ranks that are waiting in [Join], and returns a new group that includes
// them. Ranks are ordered by the rank they were launched with. If none is waiting, Grow returns g
// itself at the cost of a small broadcast.
//
// Grow is collective: all ranks of g must call it, for example between training steps. If it
// returns a new group, the caller should close g. If the new group cannot be formed, g remains
// usable.
func (g *Group) Grow(ctx context.Context) (*Group, error) {
	joining, err := g.agreeOnJoinRequests(ctx)
	if err != nil || len(joining) == 0 {
		return g, err
	}
	ctx, cancel := g.cfg.joinContext(ctx)
	defer cancel()
	g.grows++
	id := g.childID("grow", g.grows)
	type entry struct{ launchRank, rank int } // rank in g, or -1 for a joining process
	var all []entry
	members := slices.Clone(g.members)
	for rank, m := range g.members {
		all = append(all, entry{m.LaunchRank, rank})
	}
	for _, r := range joining {
		all = append(all, entry{r.LaunchRank, -1})
		members = append(members, member{Process: r.Process, Host: r.Label})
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
	boot.cfg.Rank = slices.Index(all, entry{g.members[g.cfg.Rank].LaunchRank, g.cfg.Rank})
	boot.cfg.WorldSize, boot.cfg.Tuning.RingOrder = len(all), nil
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

// agreeOnJoinRequests broadcasts the admissible requests known to rank 0.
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
