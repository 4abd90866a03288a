package placement

import (
	"cmp"
	"maps"
	"slices"
)

// This file computes the cost of a job that has Groups. A step consists of computing and of one phase for
// each group name. The groups with that name run at the same time, and the phases follow each other:
//
//	"pipeline"   group 0   send=====  send=====
//	             group 1   send=====  send=====
//	"data"       group 2                         allreduce=========
//	             group 3                         allreduce======
//
// Within a phase, operations with the same name share the links, such as the AllReduce calls of groups 2 and
// 3. A phase lasts as long as its slowest group.

// A link is one direction of a rank's connection, of a node's NICs or of an uplink.
type link struct {
	id      int // from Topology.linkID, or ^rank (which is negative) for the connection of a rank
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

// A stage identifies the operations of a phase that run at the same time and so compete for links. These are
// the operations with the same name, except that the sends of a forward and a backward pass are separate
// stages.
type stage struct {
	name     string
	backward bool
}

func (o *Operation) stage() stage {
	return stage{name: o.Name, backward: o.Name == opSend && o.Messages[0].To < o.Messages[0].From}
}

// contend returns the seconds per call of each operation of g, including the delay from other groups that use
// the same links. calls holds the costs on an idle network, and shared the load of all groups of g's phase.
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

		// A shared link slows g down by the ratio of its total load to the load from g. With two equal groups, for
		// example, it takes twice as long.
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

// hiddenStalls returns the fraction of g's stall time (see uplinkStall) that does not lengthen the step.
//
// If the program starts several calls without waiting for them, one call can use the uplink while another is
// stalled. g.Overlap is the fraction of such calls. The longest single stall of a step is never hidden.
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

// sendDelay returns the mean time that other pipelines on the same links add to one call of send. inLockstep
// is the delay per call if all pipelines sent at exactly the same moments. The real delay is shorter, because
// one pipeline can send while another computes.
func (j *Job) sendDelay(g *Group, send *Operation, inLockstep float64) float64 {
	calls := max(send.calls(), 1)
	delay := calls * inLockstep
	computing := j.StepS

	isReverse := func(o Operation) bool { return o.Name == opSend && o.stage() != send.stage() }
	if slices.ContainsFunc(g.Operations, isReverse) {
		computing /= 2

		// The pipeline has a forward and a backward pass, which use opposite directions of the link. Suppose that
		// the link carried whole messages one after the other. The first pipeline would then begin its backward
		// pass one inLockstep before the last pipeline, and have the other direction to itself for that long. If
		// the link were perfectly fair, all pipelines would begin together and save nothing. TCP is in between, so
		// assume that the two passes together save half of inLockstep, or a quarter each.
		delay -= inLockstep / 4
	}

	// While a pipeline computes between two of its messages, the other pipelines can use the link, so each such
	// gap absorbs some of the delay. A pass of m microbatches through s stages computes for m + s - 1 gaps (Y.
	// Huang et al., "GPipe", 2019).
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
			if i == 0 { // a rank uses only one connection or NIC, even if its node has several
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

// notHidden returns the part of a communication time that computing does not hide. Computing hides the
// fraction overlap of the given seconds, but never more than window seconds.
func notHidden(seconds, overlap, window float64) float64 {
	return max(seconds*(1-overlap), seconds-window)
}

// exposed returns the time by which the communication of g lengthens a step. seconds holds the time of one
// call of each operation, and computing is the compute time of a step.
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

// A hop is a message from one member of a pipeline to another, which is sent once per microbatch. from is
// less than to. For a backward pass, both are negated to keep that order.
type hop struct {
	from, to       int
	calls, seconds float64
	blocks         string
}

// passTime returns the time that hops add to one pass through a pipeline, whose members compute for the given
// seconds.
//
// The first microbatch must cross the hops one after the other, so it adds the time of the longest chain of
// hops. Later microbatches cross different hops at the same time. They add only the time of the bottleneck,
// which is the member that spends the most time blocked in its messages, or a hop that is slower than the
// computing beside it. The result is at least the total time for which any one member is blocked.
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
