package placement

import (
	"cmp"
	"maps"
	"slices"
)

// This file has the cost of a job with groups. A step consists of computing and of one phase per group name:
//
//	"pipeline"   group 0   send=====  send=====
//	             group 1   send=====  send=====
//	"data"       group 2                         allreduce=========
//	             group 3                         allreduce======
//
// The operations of a phase that have the same name share the links, and the phase lasts as long as its slowest group.

// A link is one direction of a rank's connection, of a node's NICs or of an uplink.
type link struct {
	id      int // see Topology.linkID; the connection of a rank has the complement of the rank
	inbound bool
}

// A load holds the seconds for which links are busy.
type load map[link]float64

func (l load) add(other load, times float64) {
	for id, seconds := range other {
		l[id] += times * seconds
	}
}

func (l load) busiest() (seconds float64) {
	for _, busy := range l {
		seconds = max(seconds, busy)
	}
	return seconds
}

// stageLoads holds the load per step of each stage.
type stageLoads map[stage]load

// add adds all calls of o, each of which costs c.
func (s stageLoads) add(o *Operation, c call) {
	if s[o.stage()] == nil {
		s[o.stage()] = load{}
	}
	s[o.stage()].add(c.load, o.calls())
}

// A call is the cost of one call of an Operation.
type call struct {
	algorithm string
	seconds   float64 // on an idle network
	busy      float64 // the part of seconds for which its slowest link transmits
	stall     float64 // the part of seconds that overlapping calls can use; see uplinkStall
	load      load
}

// groupsCost returns the cost of j, which has groups.
func (t *Topology) groupsCost(p Placement, j *Job) *Cost {
	p = t.byPosition(p, j.Mesh)
	c := &Cost{}
	step := load{}
	longest := 0.0
	seconds := make([][]float64, len(j.Groups))

	for _, phase := range j.phases() {
		calls := make([][]call, len(phase))
		shared := stageLoads{}
		for k, i := range phase {
			g := &j.Groups[i]
			calls[k] = t.calls(p, j, g)
			for n, own := range calls[k] {
				o := &g.Operations[n]
				shared.add(o, own)
				step.add(own.load, o.calls())

				if total := o.calls() * own.seconds; total > longest && own.algorithm != "" {
					longest = total
					c.Algorithm = own.algorithm
				}
			}
		}

		for k, i := range phase {
			seconds[i] = j.contend(&j.Groups[i], calls[k], shared)
		}
	}

	// However the program overlaps its groups, a step cannot be shorter than the time of its busiest link.
	c.Seconds = max(j.exposed(seconds), step.busiest()-j.StepS)
	c.links = linkUses(step)
	return c
}

// byPosition returns the node of each position of a mesh, or p if there is no mesh.
func (t *Topology) byPosition(p Placement, mesh Mesh) Placement {
	if len(mesh) == 0 {
		return p
	}

	locations := make([]string, len(p))
	for rank, n := range p {
		locations[rank] = t.Location(t.nodes[n])
	}
	ranks, _ := mesh.Assign(locations) // Job.Validate has checked that it fits
	return p.of(ranks)
}

// of returns the nodes of the given ranks.
func (p Placement) of(ranks []int) Placement {
	nodes := make(Placement, len(ranks))
	for i, rank := range ranks {
		nodes[i] = p[rank]
	}
	return nodes
}

// A stage identifies the operations of a phase that run at the same time.
type stage struct {
	name     string
	backward bool
}

func (o *Operation) stage() stage {
	return stage{name: o.Name, backward: o.Name == opSend && o.Messages[0].To < o.Messages[0].From}
}

// contend returns the seconds per call of each operation of g, given the load of all groups of its phase.
func (j *Job) contend(g *Group, calls []call, shared stageLoads) []float64 {
	own := stageLoads{}
	for n, c := range calls {
		own.add(&g.Operations[n], c)
	}

	hidden := g.hiddenStalls(calls)
	seconds := make([]float64, len(calls))
	for n, c := range calls {
		o := &g.Operations[n]
		s := o.stage()

		// Each link is slower by the ratio of all its load to that of g.
		contended := c.busy
		for id, busy := range c.load {
			if busy > 0 {
				contended = max(contended, busy*shared[s][id]/own[s][id])
			}
		}

		delay := contended - c.busy
		if o.Name == opSend && o.Blocks != blocksNone {
			delay = j.sendDelay(g, o, delay)
		}
		seconds[n] = c.seconds + delay - hidden*c.stall
	}
	return seconds
}

// hiddenStalls returns the fraction of the stalls of g in which another call uses the uplink. Calls that overlap
// with computing run together, since the program has not waited for them. The longest stall of a step remains.
func (g *Group) hiddenStalls(calls []call) float64 {
	var total, longest float64
	for n, c := range calls {
		total += g.Operations[n].calls() * c.stall
		longest = max(longest, c.stall)
	}

	if total <= longest {
		return 0
	}
	return min(g.Overlap, 1-longest/total)
}

// sendDelay returns the mean time that other pipelines add to a call of send. inLockstep is what they would add if all
// of them sent at the same moments, which they do not.
func (j *Job) sendDelay(g *Group, send *Operation, inLockstep float64) float64 {
	calls := max(send.calls(), 1)
	delay := calls * inLockstep
	computing := j.StepS

	isReverse := func(o Operation) bool { return o.Name == opSend && o.stage() != send.stage() }
	if slices.ContainsFunc(g.Operations, isReverse) {
		computing /= 2

		// If the link served whole messages in turn, the first pipeline would begin its backward pass, in the
		// idle direction, one delay before the last. If it were perfectly fair, all would begin together. TCP
		// is in between, so the two passes together save half a delay.
		delay -= inLockstep / 4
	}

	// While a pipeline computes between two messages, the others use the link. A pass of m microbatches through
	// s stages computes for m + s - 1 such gaps (Y. Huang et al., "GPipe", 2019).
	gap := computing / (calls + float64(g.size(j.Ranks)-1))
	return max(delay-(calls-1)*gap, 0) / calls
}

// linkUses returns the NICs and uplinks in l, with the load of their busier direction.
func linkUses(l load) (uses []linkUse) {
	busy := map[int]float64{}
	for id, seconds := range l {
		if id.id >= 0 {
			busy[id.id] = max(busy[id.id], seconds)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(busy)) {
		uses = append(uses, linkUse{id: id, busy: busy[id], used: 1, total: 1})
	}
	return uses
}

// calls returns the cost of each operation of g.
func (t *Topology) calls(p Placement, j *Job, g *Group) []call {
	ranks := g.Ranks
	if len(ranks) == 0 {
		ranks = sequence(len(p))
	}

	calls := make([]call, len(g.Operations))
	for n := range g.Operations {
		if o := &g.Operations[n]; o.hasMessages() {
			calls[n] = t.messagesCall(p, j, ranks, o.Messages)
		} else {
			calls[n] = t.collectiveCall(p, j, ranks, o)
		}
	}
	return calls
}

func (t *Topology) collectiveCall(p Placement, j *Job, ranks []int, o *Operation) call {
	collective, bytes, _ := o.collective() // Job.Validate has checked the name
	cost := t.collectiveCost(p.of(ranks), j.query(collective, bytes))

	c := call{algorithm: cost.Algorithm, seconds: cost.Seconds, stall: cost.stall, load: load{}}
	for _, l := range cost.links {
		c.busy = max(c.busy, l.busy)
		share := l.busy * float64(l.used) / float64(l.total) // other groups can use the node's other NICs
		c.load[link{id: l.id}] = share
		c.load[link{id: l.id, inbound: true}] = share
	}
	return c
}

// messagesCall returns the cost of messages that travel at the same time.
func (t *Topology) messagesCall(p Placement, j *Job, ranks []int, messages []Message) call {
	c := call{load: load{}}
	latency := 0.0
	for _, m := range messages {
		from, to := ranks[m.From], ranks[m.To]
		u, v := p[from], p[to]

		for i, tier := range t.route(u, v, j, m.Bytes) {
			latency = max(latency, tier.LatencyUS/1e6)
			seconds := m.Bytes / (tier.GBPerS * 1e9)
			if i == 0 { // a rank has one connection or NIC, whatever its node has
				c.load[link{id: ^from}] += seconds
				c.load[link{id: ^to, inbound: true}] += seconds
			}
			if t.bypassesNICs(u, v, j) {
				continue
			}

			out, in := seconds, seconds
			if i == 0 {
				out /= float64(t.nics(u))
				in /= float64(t.nics(v))
			}
			level := t.tierDomains(i)
			c.load[link{id: t.linkID(level, u)}] += out
			c.load[link{id: t.linkID(level, v), inbound: true}] += in
		}
	}

	c.busy = c.load.busiest()
	c.seconds = latency + c.busy
	return c
}

// bypassesNICs reports whether the messages of j between nodes u and v stay within a node or an NVLink domain.
func (t *Topology) bypassesNICs(u, v int, j *Job) bool {
	return u == v || (t.usesNVLink(j.MultiNodeNVLink) && t.sharedLevel(u, v) < t.nicLevel())
}

// route returns the tiers that a message between nodes u and v crosses, innermost first.
func (t *Topology) route(u, v int, j *Job, bytes float64) []Tier {
	common := t.sharedLevel(u, v)
	if t.bypassesNICs(u, v, j) {
		return []Tier{t.levels[common].tier(bytes)}
	}
	return t.tiers(common, func(int) []int { return nil }, bytes)
}

// exposed returns the time by which communication lengthens a step of j. seconds holds the time of one call, by
// group and operation.
func (j *Job) exposed(seconds [][]float64) (total float64) {
	for _, phase := range j.phases() {
		slowest := 0.0
		for _, i := range phase {
			slowest = max(slowest, j.Groups[i].exposed(seconds[i], j.StepS))
		}
		total += slowest
	}
	return total
}

// notHidden returns what remains of seconds of communication, of which the fraction overlap can run during
// window seconds of computing.
func notHidden(seconds, overlap, window float64) float64 {
	return max(seconds*(1-overlap), seconds-window)
}

// exposed returns the time by which g lengthens a step, given that of one call of each operation, and that of computing.
func (g *Group) exposed(seconds []float64, computing float64) float64 {
	total := 0.0
	var forward, backward []hop
	for n := range g.Operations {
		o := &g.Operations[n]
		if o.Name != opSend {
			total += o.calls() * seconds[n]
			continue
		}

		m := o.Messages[0]
		h := hop{from: m.From, to: m.To, calls: o.calls(), seconds: seconds[n], blocks: o.Blocks}
		if o.stage().backward {
			h.from = -m.From // so that this pass also ascends
			h.to = -m.To
			backward = append(backward, h)
		} else {
			forward = append(forward, h)
		}
	}

	window := min(cmp.Or(g.WindowS, computing), computing)
	total = notHidden(total, g.Overlap, window)

	if len(forward) > 0 && len(backward) > 0 {
		computing /= 2
	}
	return total + passTime(forward, computing) + passTime(backward, computing)
}

// A hop is a message that is repeated in a pass through a pipeline. from is less than to.
type hop struct {
	from, to       int
	calls, seconds float64
	blocks         string
}

// passTime returns the time that hops add to a pass whose members compute for the given seconds. The first microbatch
// crosses the longest chain of hops. The others follow at the pace of the member that is blocked the longest, or of
// the slowest hop.
func passTime(hops []hop, computing float64) float64 {
	slices.SortStableFunc(hops, func(a, b hop) int { return a.from - b.from })

	var chain, later, all float64
	arrival := map[int]float64{} // of the first microbatch, by member
	laterOf := map[int]float64{} // time in the messages after the first of each hop
	allOf := map[int]float64{}
	for _, h := range hops {
		first := min(h.calls, 1)
		arrival[h.to] = max(arrival[h.to], arrival[h.from]+first*h.seconds)
		chain = max(chain, arrival[h.to])

		blocked := []int{h.to, h.from}
		switch h.blocks {
		case blocksSender:
			blocked = []int{h.from}
		case blocksReceiver:
			blocked = []int{h.to}
		case blocksNone:
			blocked = nil
			later = max(later, (h.calls-first)*(h.seconds-computing/h.calls))
		}

		for _, member := range blocked {
			laterOf[member] += (h.calls - first) * h.seconds
			allOf[member] += h.calls * h.seconds
			later = max(later, laterOf[member])
			all = max(all, allOf[member])
		}
	}
	return max(chain+later, all)
}
