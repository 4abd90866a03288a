package diagnose

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/quantile"
	"github.com/ringo-ccl/ringo/observe"
)

// This file explains why a job is slow, from the accounts of its processes. It needs no common clock and
// knows nothing about the operations of the program.
//
// Processes that communicate advance at the same pace. One that needs longer for its part of a step therefore
// computes for a larger share of its time than the others, who spend the difference waiting: for it, or for a
// process that waits for it.

// A straggler's excess is the share of its time for which it computes more than the typical process. It must
// reach each of these limits. The contention of the process multiplies the last two.
const (
	minExcess         = 0.05
	minRelativeExcess = 0.15 // of the typical share
	minExcessTime     = 200 * time.Millisecond
)

// minStalls is the number of stalls from which waiting counts as recurring.
const minStalls = 5

// A node is a process in the graph of waits.
type node struct {
	*Process
	totals    *observe.Totals
	computing float64 // share of the time
	waiting   float64
	edges     []edge

	// waitedFor combines the waits of all other processes for this one.
	waitedFor observe.Waits
	// excess is positive for a straggler.
	excess float64
}

// An edge is the share of its time for which a node waits for another, which is nil if unknown.
type edge struct {
	to    *node
	share float64
	observe.Waits
}

// A waitGraph describes one period.
type waitGraph struct {
	nodes   []*node
	elapsed time.Duration // the typical length of the period
	typical float64       // the typical share of computing
}

// newWaitGraph returns the graph of the given totals, or nil if fewer than two processes have any.
func newWaitGraph(processes []*Process, totals func(*Process) *observe.Totals) *waitGraph {
	g := new(waitGraph)
	byLaunchRank := map[int]*node{}
	var lengths []time.Duration
	var shares []float64
	for _, p := range processes {
		t := totals(p)
		elapsed := t.Elapsed()
		if elapsed == 0 || p.Time == nil {
			continue
		}

		n := &node{Process: p, totals: t, computing: ratio(t.Computing, elapsed), waiting: ratio(t.Waiting(), elapsed)}
		g.nodes = append(g.nodes, n)
		byLaunchRank[p.LaunchRank] = n
		lengths = append(lengths, elapsed)
		shares = append(shares, n.computing)
	}
	if len(g.nodes) < 2 {
		return nil
	}

	for _, n := range g.nodes {
		elapsed := n.totals.Elapsed()
		for _, w := range n.totals.Waits {
			to := byLaunchRank[w.LaunchRank]
			n.edges = append(n.edges, edge{to: to, share: ratio(w.Time, elapsed), Waits: w})
			if to != nil {
				to.waitedFor.Add(w)
			}
		}
	}

	g.elapsed = quantile.Of(lengths, 0.5)
	g.typical = lowerMedian(shares)
	return g
}

// lowerMedian lets up to half of the values stand out, and no more. The workers of an idle coordinator
// therefore do not.
func lowerMedian[T cmp.Ordered](values []T) T {
	return slices.Sorted(slices.Values(values))[(len(values)-1)/2]
}

// findSlowProcesses adds the findings that follow from the accounts. It looks at the recent period first, which
// has forgotten the start-up and does not dilute a new fault. The totals show what happens only now and then.
func (r *Report) findSlowProcesses() {
	total := newWaitGraph(r.Processes, func(p *Process) *observe.Totals { return &p.total })
	if total == nil {
		return
	}
	total.setDirectCauses()

	recent := newWaitGraph(r.Processes, func(p *Process) *observe.Totals { return &p.recent })
	finding := recent.findStragglers()
	if finding == nil {
		finding = total.findStragglers()
	}
	if finding == nil {
		finding = total.findSlowWorkers()
	}
	if finding == nil && len(r.Findings) == 0 { // any other fault explains the waiting
		finding = cmp.Or(recent.findImbalance(), total.findImbalance())
	}

	if finding != nil {
		r.Findings = append(r.Findings, *finding)
	}
}

// setDirectCauses sets Shares.WaitingFor without following the waits.
func (g *waitGraph) setDirectCauses() {
	for _, n := range g.nodes {
		for _, e := range n.edges {
			if e.LaunchRank >= 0 && e.share >= n.waiting/2 {
				n.Time.WaitingFor = &e.LaunchRank
			}
		}
	}
}

// findStragglers returns a finding about the processes that the others keep waiting for, or nil.
func (g *waitGraph) findStragglers() *Finding {
	stragglers := g.outliers()
	if len(stragglers) == 0 {
		return nil
	}

	// Fixing them saves at most their excess, and at most what some other process loses to them.
	worst := stragglers[0]
	caused := g.follow(stragglers)
	saving := 0.0
	for _, n := range g.nodes {
		if n.excess == 0 {
			saving = max(saving, min(worst.excess, caused[n]*n.waiting))
		}
	}
	if saving < minExcess {
		return nil
	}

	g.setCauses(stragglers)
	f := &Finding{Cause: Straggler, Saving: saving}
	for _, n := range stragglers {
		f.Ranks = append(f.Ranks, n.LaunchRank)
	}
	f.Text = fmt.Sprintf("straggler: %s computes for %s of the time, and a typical process for %s%s; the others wait, and %s",
		worst.name(), percent(worst.computing), percent(g.typical), alsoSlow(f.Ranks[1:]), g.describeSaving(saving))
	return f
}

// outliers sets the excess of the nodes that compute much more than is typical, and returns them, the largest
// excess first.
func (g *waitGraph) outliers() []*node {
	var stalls int64
	var longestUnknown time.Duration
	for _, n := range g.nodes {
		for _, e := range n.edges {
			stalls += e.Count
			if e.LaunchRank < 0 {
				longestUnknown = max(longestUnknown, e.Longest)
			}
		}
	}
	if stalls < minStalls {
		return nil
	}

	var outliers []*node
	for _, n := range g.nodes {
		// The others' shares may come from a time before this process joined.
		elapsed := n.totals.Elapsed()
		if n.total.Elapsed() < g.elapsed*3/4 {
			continue
		}

		excess := n.computing - g.typical
		explained := n.contention() * max(minRelativeExcess*g.typical, ratio(minExcessTime, elapsed))
		limit := max(minExcess, explained)

		// A pause or two, as for loading data and a model, or in a hang, do not make a straggler.
		// Both measures overestimate a pause: a wait includes the bubble of a pipeline, and a gap includes the calls
		// that did not block. Use the smaller.
		pause := ratio(min(max(n.waitedFor.Longest, longestUnknown), n.totals.LongestGap), elapsed)

		// What remains must be more than noise: significant by itself, or a good part of a third pause.
		recurs := excess-2*pause >= min(limit, pause/2)
		if excess >= limit && recurs {
			n.excess = excess
			outliers = append(outliers, n)
		}
	}

	slices.SortStableFunc(outliers, func(a, b *node) int { return cmp.Compare(b.excess, a.excess) })
	return outliers
}

// follow returns, for each node, the part of its waiting that leads to one of causes.
//
// A process that is not a straggler only passes on the delays that it suffers, so waiting for it is divided
// like its own waiting. A wait for an unknown process is assumed to lead to the worst straggler.
func (g *waitGraph) follow(causes []*node) map[*node]float64 {
	worst := slices.MaxFunc(g.nodes, func(a, b *node) int { return cmp.Compare(a.excess, b.excess) })
	leads := map[*node]float64{}
	for _, n := range causes {
		leads[n] = 1
	}

	// This solves a linear system by Gauss-Seidel iteration. Sweeping in both directions makes it converge
	// at once along a ring or a pipeline.
	const maxSweeps, tolerance = 200, 1e-4
	order := slices.Clone(g.nodes)
	for range maxSweeps {
		change := 0.0
		for _, n := range order {
			if n.excess > 0 || n.waiting == 0 {
				continue
			}

			sum := 0.0
			for _, e := range n.edges {
				to := e.to
				if e.LaunchRank == observe.AnyPeer {
					to = worst
				}
				sum += e.share / n.waiting * leads[to]
			}
			change = max(change, sum-leads[n])
			leads[n] = sum
		}

		if change < tolerance {
			break
		}
		slices.Reverse(order)
	}
	return leads
}

// setCauses sets Shares.WaitingFor of the processes whose waits mostly lead to one of the worst stragglers.
func (g *waitGraph) setCauses(stragglers []*node) {
	for _, straggler := range stragglers[:min(len(stragglers), maxListed)] {
		for n, part := range g.follow([]*node{straggler}) {
			if n.excess == 0 && part >= 0.5 {
				n.Time.WaitingFor = &straggler.LaunchRank
			}
		}
	}
}

// alsoSlow mentions further stragglers, if there are any.
func alsoSlow(launchRanks []int) string {
	if len(launchRanks) == 0 {
		return ""
	}
	return " (also slow: " + nameAll(launchRanks) + ")"
}

func (g *waitGraph) describeSaving(share float64) string {
	saved := time.Duration(share * float64(g.elapsed))
	return fmt.Sprintf("a fix would have saved up to %s of the last %s (%s)", formatDuration(saved), formatDuration(g.elapsed), percent(share))
}

// The limits for an imbalance, which the contention multiplies.
const (
	minImbalance = 0.25 // share of the time that a typical process waits in collectives
	// Shorter stalls on average come from the scheduler or the network.
	minMeanStall = 10 * time.Millisecond
)

// findImbalance returns a finding if the processes wait much although all compute equally long, or nil.
//
// That is normal if they depend on each other through messages, as the stages of a pipeline do.
func (g *waitGraph) findImbalance() *Finding {
	const maxInMessages = 0.1 // of all waiting

	var all observe.Waits
	var shares, contentions []float64
	computing := 0.0
	for _, n := range g.nodes {
		var own observe.Waits
		for _, e := range n.edges {
			own.Add(e.Waits)
		}
		all.Add(own)
		shares = append(shares, ratio(own.Time-own.Longest, n.totals.Elapsed()))
		contentions = append(contentions, n.contention())
		computing += n.computing
	}
	if all.Count < minStalls*int64(len(g.nodes)) || ratio(all.InMessages, all.Time) > maxInMessages {
		return nil
	}

	// If nobody computes while the processes wait, the network is what they wait for.
	waiting := min(slices.Min(shares), computing)
	contention := lowerMedian(contentions)
	meanStall := float64(all.Time) / float64(all.Count)
	if waiting < minImbalance*contention || meanStall < float64(minMeanStall)*contention {
		return nil
	}

	return &Finding{
		Cause:  Imbalance,
		Ranks:  []int{},
		Saving: waiting,
		Text: "imbalance: the processes take turns being late, as with batches of uneven size or pauses for garbage collection; " +
			g.describeSaving(waiting),
	}
}

// findSlowWorkers returns a finding about the workers of a pool that complete far fewer tasks than the others,
// or nil. If the coordinator hands out tasks on demand, nobody waits for such a worker.
func (g *waitGraph) findSlowWorkers() *Finding {
	const (
		minBusy     = 0.5 // share of computing
		minSlowdown = 1.5
		// The number of tasks varies by chance, by about its square root if their lengths vary widely.
		minDeviations = 2.5
	)

	for _, pool := range g.pools() {
		var rates, contentions []float64
		for _, w := range pool {
			rates = append(rates, -w.rate()) // negated for the upper median
			contentions = append(contentions, w.contention())
		}
		typical := -lowerMedian(rates)
		typicalContention := lowerMedian(contentions) // slows all workers alike

		var slow []worker
		missing := 0.0 // as a number of typical workers
		for _, w := range pool {
			expected := typical * w.totals.Computing.Seconds()
			isSignificant := expected-w.tasks >= minDeviations*math.Sqrt(expected)
			isSlow := typical >= minSlowdown*max(w.contention()/typicalContention, 1)*w.rate()
			if w.computing >= minBusy && isSignificant && isSlow {
				slow = append(slow, w)
				missing += 1 - w.rate()/typical
			}
		}
		if len(slow) > 0 {
			return g.describeSlowWorkers(slow, typical, missing/float64(len(pool)))
		}
	}
	return nil
}

func (g *waitGraph) describeSlowWorkers(slow []worker, typicalRate, saving float64) *Finding {
	slices.SortStableFunc(slow, func(a, b worker) int { return cmp.Compare(a.rate(), b.rate()) })
	f := &Finding{Cause: Straggler, Saving: saving}
	for _, w := range slow {
		f.Ranks = append(f.Ranks, w.LaunchRank)
	}

	perMessage := func(rate float64) string { return formatDuration(time.Duration(float64(time.Second) / rate)) }
	f.Text = fmt.Sprintf("straggler: %s computes for %s per message to rank %d, and a typical worker for %s%s; %s",
		slow[0].name(), perMessage(slow[0].rate()), slow[0].coordinator, perMessage(typicalRate), alsoSlow(f.Ranks[1:]),
		g.describeSaving(saving))
	return f
}

// A worker is a process that exchanges messages with only one other.
type worker struct {
	*node
	coordinator int     // its launch rank
	tasks       float64 // the number of messages to it
}

// rate returns the tasks per second of computing.
func (w worker) rate() float64 { return w.tasks / w.totals.Computing.Seconds() }

// pools returns the sets of at least two workers that have the same coordinator.
func (g *waitGraph) pools() [][]worker {
	var pools [][]worker
	index := map[int]int{} // by coordinator
	for _, n := range g.nodes {
		w, ok := asWorker(n)
		if !ok {
			continue
		}
		if _, known := index[w.coordinator]; !known {
			index[w.coordinator] = len(pools)
			pools = append(pools, nil)
		}
		pools[index[w.coordinator]] = append(pools[index[w.coordinator]], w)
	}
	return slices.DeleteFunc(pools, func(pool []worker) bool { return len(pool) < 2 })
}

// asWorker reports whether the recorded messages of n all have the same peer, and go in both directions.
func asWorker(n *node) (w worker, ok bool) {
	w = worker{node: n, coordinator: observe.AnyPeer}
	receives := false
	for _, r := range n.ranks {
		if r.record == nil {
			continue
		}

		var sent uint64 // messages are numbered from the start of the group
		for _, o := range r.record.Operations {
			if !o.IsP2P() || o.Peer == observe.AnyPeer {
				continue
			}
			peer := r.group.Ranks[o.Peer].LaunchRank
			if w.coordinator != observe.AnyPeer && peer != w.coordinator {
				return w, false
			}

			w.coordinator = peer
			receives = receives || o.Name == observe.Recv
			if o.Name == observe.Send {
				sent = max(sent, o.Seq)
			}
		}
		w.tasks += float64(sent)
	}
	return w, receives && w.tasks > 0 && n.totals.Computing > 0
}
