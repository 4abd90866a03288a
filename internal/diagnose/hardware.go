package diagnose

import (
	"maps"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/quantile"
	"github.com/ringo-ccl/ringo/observe"
)

// findSharedCPUs reports ranks that are pinned to the same CPU.
func (g *Group) findSharedCPUs() {
	type cpu struct {
		host   string
		number int
	}
	users := map[cpu][]int{}
	for _, r := range g.records {
		if r.PinnedCPU != nil {
			c := cpu{r.Group.Host, *r.PinnedCPU}
			users[c] = append(users[c], r.Group.Rank)
		}
	}

	for _, c := range slices.SortedFunc(maps.Keys(users), func(a, b cpu) int { return users[a][0] - users[b][0] }) {
		if ranks := users[c]; len(ranks) > 1 && len(g.findings) < maxListed {
			g.report(SharedCPU, ranks, "%s are pinned to the same CPU (CPU %d of %s); "+
				"fix the binding (taskset, mpirun --bind-to, srun --cpu-bind)", g.name(ranks...), c.number, c.host)
		}
	}
}

const (
	// A link's rate is sampled once per collective, and again after every messagesPerSample messages.
	messagesPerSample, minSamples = 32, 3
	// A slow link has at most 1/slowFactor of the rate of the faster links, and takes at least
	// minSlowTransfer per sample, which exceeds the effects of scheduling and clock error.
	slowFactor      = 3
	minSlowTransfer = 5 * time.Millisecond
)

// A link holds the transfers from one rank to a rank on another host.
type link struct {
	from, to    int
	samples     []sample
	latest      map[uint64]int // index in samples by collective, because the messages of started ones interleave
	firstPost   observe.Time
	lastArrival observe.Time
}

type sample struct {
	seq             uint64
	messages, bytes int
	busy            time.Duration
}

// add charges the link for the time during which both ends were ready for m. A late rank therefore
// does not make its links look slow.
func (l *link) add(m observe.Message) {
	i, ok := l.latest[m.Recv.Seq]
	if !ok || l.samples[i].messages == messagesPerSample {
		i = len(l.samples)
		l.latest[m.Recv.Seq] = i
		l.samples = append(l.samples, sample{seq: m.Recv.Seq})
	}

	s := &l.samples[i]
	s.messages++
	s.bytes += m.Recv.Bytes
	s.busy += max(m.Recv.End.Sub(max(m.Send.Start, m.Recv.Start, l.lastArrival)), time.Microsecond)
	l.lastArrival = m.Recv.End
}

// measure returns the link's rate in bytes per second and its time per sample. It ignores samples that
// are much smaller than the largest, which measure latency. It then takes the better quartile, because
// a slow link is slow every time, unlike a busy CPU. The rate is 0 if there are too few samples.
func (l *link) measure() (rate float64, busy time.Duration) {
	largest := slices.MaxFunc(l.samples, func(a, b sample) int { return a.bytes - b.bytes }).bytes
	var rates []float64
	var times []time.Duration
	for _, s := range l.samples {
		if s.bytes >= largest/4 {
			rates = append(rates, float64(s.bytes)/s.busy.Seconds())
			times = append(times, s.busy)
		}
	}
	if len(rates) < minSamples {
		return 0, 0
	}
	return quantile.Of(rates, 0.75), quantile.Of(times, 0.25)
}

func (g *Group) links() (links []*link) {
	index := map[[2]int]*link{}
	for _, m := range observe.Messages(g.records) {
		from, to := m.Recv.Peer, m.Send.Peer
		if g.Ranks[from].Host == g.Ranks[to].Host {
			continue
		}
		l := index[[2]int{from, to}]
		if l == nil {
			l = &link{from: from, to: to, latest: map[uint64]int{}, firstPost: m.Recv.Start}
			index[[2]int{from, to}] = l
			links = append(links, l)
		}
		l.add(m)
	}

	// A link that holds up the job keeps every rank waiting, in this collective or at least in the next. Without
	// this limit, the error of the clocks' alignment would count as transfer time if the sender is always late.
	shortest := g.shortestDurations()
	for _, l := range links {
		for i := range l.samples {
			s := &l.samples[i]
			if d, known := shortest[s.seq]; known {
				s.busy = min(s.busy, max(2*d, time.Microsecond))
			}
		}
	}
	return links
}

// shortestDurations returns the least time that any rank has spent in each synchronizing collective.
func (g *Group) shortestDurations() map[uint64]time.Duration {
	shortest := map[uint64]time.Duration{}
	for _, r := range g.records {
		for _, o := range r.Operations {
			if !o.Synchronizes() || o.Start == 0 {
				continue
			}
			inFlight := o.Ahead + o.Duration()
			if d, known := shortest[o.Seq]; !known || inFlight < d {
				shortest[o.Seq] = inFlight
			}
		}
	}
	return shortest
}

// findSlowLinks compares the links between hosts with each other.
func (g *Group) findSlowLinks() {
	links := g.links()
	var rates []float64
	for _, l := range links {
		if rate, _ := l.measure(); rate > 0 {
			rates = append(rates, rate)
		}
	}
	if len(rates) == 0 {
		return
	}

	typical := quantile.Of(rates, 0.6)
	for _, l := range links {
		// A transfer needs a CPU at both ends, so their delays compound.
		sender, receiver := g.Ranks[l.from].contention(), g.Ranks[l.to].contention()
		rate, busy := l.measure()
		isSlow := rate*slowFactor*max(sender, receiver) < typical && float64(busy) >= float64(minSlowTransfer)*sender*receiver

		saving := l.utilization() * (1 - rate/typical)
		if !isSlow || saving < minExcess || len(g.findings) >= maxListed {
			continue
		}
		f := g.report(SlowLink, []int{l.from, l.to}, "slow link: %s sends to %s at %.0f Mbit/s while both are ready; "+
			"other links reach %.0f Mbit/s, which would save up to %s of the time",
			g.name(l.from), g.name(l.to), rate*8/1e6, typical*8/1e6, percent(saving))
		f.Saving = saving
	}
}

// utilization returns the share of the recorded time for which l was busy.
func (l *link) utilization() float64 {
	var busy time.Duration
	for _, s := range l.samples {
		busy += s.busy
	}
	return ratio(busy, max(busy, l.lastArrival.Sub(l.firstPost)))
}
