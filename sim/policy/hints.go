package policy

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

// HintLevels are how much of the jobs' placement hints a scheduler follows, each with what stands before it.
var HintLevels = []string{
	"none",       // nothing: its own placement
	"place",      // the ranks go to the smallest domain that holds them
	"order",      // and lie there in the order of the ring
	"wait",       // a job waits for a better place as long as that costs it less than the worse one
	"defragment", // and jobs on one GPU move away for it
}

// follow has p follow the hints of jobs on several GPUs, up to a level.
func (p *Policy) follow(level string) error {
	n := slices.Index(HintLevels, level)
	if n < 0 {
		return fmt.Errorf("no hints are called %q; there are %s", level, strings.Join(HintLevels, ", "))
	}
	if n == 0 {
		return nil
	}
	own := p.Placement
	h := &hints{p: p, ordered: n >= 2 || !own.Deals, waits: n >= 3}
	p.Placement = Placement{Name: own.Name + ", hints: " + level, Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
		if c.GPUs < 2 || c.Bytes == 0 || c.Type != "" {
			return own.Find(v, room, c)
		}
		return h.find(v, room, c)
	}}
	if n >= 4 {
		run := p.Preemption.Run
		p.Preemption.Run = func(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
			if decisions := run(p, v, claims); len(decisions) > 0 {
				return decisions
			}
			return h.defragment(v, claims)
		}
	}
	return nil
}

type hints struct {
	p              *Policy
	ordered, waits bool
	free           []int
}

// hinted is what a job's hint says.
func hinted(c Claim) *placement.Job {
	return &placement.Job{Version: placement.Version, Ranks: c.GPUs, Bytes: c.Bytes, StepS: c.Step.Seconds(), Overlap: c.Overlap}
}

func (h *hints) find(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	t, job := v.Cluster().Topology, hinted(c)
	h.free = h.free[:0]
	for n := range v.Cluster().Nodes {
		h.free = append(h.free, room.On(n))
	}
	nodes, err := placement.Best(t, h.free, job)
	if err != nil {
		return nil
	}
	if h.waits && h.patient(v, c, nodes, job) {
		return []sim.GPU{}
	}
	on := make([]sim.GPU, 0, c.GPUs)
	for _, n := range nodes {
		on = room.Pick(on, n, 1)
	}
	if !h.ordered {
		on = dealt(v.Cluster(), on)
	}
	return on
}

// patient says that the job should wait for a better place than nodes: as long as it has waited less than it would lose there.
func (h *hints) patient(v *sim.View, c Claim, nodes placement.Placement, job *placement.Job) bool {
	s, err := placement.Score(v.Cluster().Topology, nodes, job)
	if err != nil || s.Slowdown <= 1.01 {
		return false
	}
	until := c.Since + sim.Time(float64(c.Remaining())*(s.Slowdown-1))
	if until <= v.Now() {
		return false
	}
	h.p.again = min(h.p.again, until)
	if v.Explains(c.Active) {
		v.Explain(c.Active, fmt.Sprintf("it waits for a better place until %v: in the free one its steps take %.2f times as long", until, s.Slowdown))
	}
	return true
}

// dealt deals the ranks out to the nodes, one each in turn.
func dealt(c *sim.Cluster, on []sim.GPU) (ranks []sim.GPU) {
	nodes := map[int][]sim.GPU{}
	var order []int
	for _, g := range on {
		n := c.NodeOf(g)
		if nodes[n] == nil {
			order = append(order, n)
		}
		nodes[n] = append(nodes[n], g)
	}
	for i := 0; len(ranks) < len(on); i++ {
		for _, n := range order {
			if i < len(nodes[n]) {
				ranks = append(ranks, nodes[n][i])
			}
		}
	}
	return ranks
}

// moving is how long a job is away that moves, if the launch says nothing.
const moving = 30e9

// defragment moves jobs on one GPU away from a node where then a whole job fits that runs on several, if that one gains more than they
// lose. It makes room for one job at a time.
func (h *hints) defragment(v *sim.View, claims []Claim) (decisions []sim.Decision) {
	cost := max(h.p.Launch.Restart, moving)
	for _, c := range claims {
		if c.Waits() || c.GPUs < 2 || c.Slowdown() < 1.05 || len(c.On) != c.GPUs {
			continue
		}
		gain := sim.Time(float64(c.Remaining()) * (c.Slowdown() - 1))
		for n := range v.Cluster().Nodes {
			if v.Cluster().Nodes[n].GPUs < c.GPUs {
				continue
			}
			if d := h.clear(v, c, n); d != nil && cost*sim.Time(len(d)) < gain {
				return d
			}
		}
	}
	return nil
}

// clear moves jobs off node n until c fits there, and c to it; nil if that cannot be.
func (h *hints) clear(v *sim.View, c Claim, n int) (decisions []sim.Decision) {
	room := v.Room()
	room.Give(c.On)
	var away []*sim.Active
	for _, a := range v.Running() {
		if room.On(n) >= c.GPUs {
			break
		}
		if len(a.On) == 1 && v.Cluster().NodeOf(a.On[0]) == n && a.Since < v.Now() {
			away = append(away, a)
			room.Give(a.On)
		}
	}
	if room.On(n) < c.GPUs {
		return nil
	}
	launch := max(h.p.Launch.Restart, moving)
	decisions = append(decisions, sim.Decision{Job: c.Active, On: room.Pick(nil, n, c.GPUs), Launch: launch})
	for _, a := range away {
		on := BestFit.Find(v, room, Claim{Active: a, GPUs: 1})
		if on == nil {
			return nil
		}
		if on[0] != a.On[0] {
			decisions = append(decisions, sim.Decision{Job: a, On: on, Launch: launch})
		}
	}
	return decisions
}
