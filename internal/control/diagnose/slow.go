package diagnose

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/quantile"
	"github.com/ringo-ccl/ringo/observe"
)

// contention returns the factor by which a rank's wait for CPUs can explain a slow transfer or a late
// arrival.
func (g *Group) contention(rank int) float64 {
	return min(1+max(g.Ranks[rank].record.CPUWait, 0), maxContention)
}

const maxContention = 4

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
		if ranks := users[c]; len(ranks) > 1 && len(g.Findings) < maxListed {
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
	if n := len(l.samples); n == 0 || l.samples[n-1].seq != m.Recv.Seq || l.samples[n-1].messages == messagesPerSample {
		l.samples = append(l.samples, sample{seq: m.Recv.Seq})
	}
	s := &l.samples[len(l.samples)-1]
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
			rates, times = append(rates, float64(s.bytes)/s.busy.Seconds()), append(times, s.busy)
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
			l = &link{from: from, to: to}
			index[[2]int{from, to}], links = l, append(links, l)
		}
		l.add(m)
	}
	return links
}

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
		factor := slowFactor * max(g.contention(l.from), g.contention(l.to))
		if rate, busy := l.measure(); rate*factor < typical && busy >= minSlowTransfer && len(g.Findings) < maxListed {
			g.report(SlowLink, []int{l.from, l.to}, "slow link: %s sends to %s at %.0f Mbit/s while both are ready; other links reach %.0f Mbit/s",
				g.name(l.from), g.name(l.to), rate*8/1e6, typical*8/1e6)
		}
	}
}

// A straggler arrives at least minLateness late, in at least minLateCount collectives. That must make
// up the given shares of all late arrivals and of the elapsed time.
const (
	minLateness     = 5 * time.Millisecond
	minLateCount    = 5
	minDelayShare   = 0.8
	minElapsedShare = 0.1
)

// durations returns, by sequence number and index in g.records, the durations of the synchronizing
// collectives that all records cover. An untimed one counts as 0. It also returns the number of all
// such collectives and the time that they span.
func (g *Group) durations() (bySeq map[uint64][]time.Duration, count uint64, elapsed time.Duration) {
	first, last := uint64(1), uint64(math.MaxUint64)
	for _, r := range g.records {
		completed := r.Collectives
		if len(r.Running) > 0 && !r.Running[0].IsP2P() {
			completed--
		}
		first, last = max(first, r.Dropped+1), min(last, completed)
	}
	bySeq = map[uint64][]time.Duration{}
	for i, r := range g.records {
		var start observe.Time
		for _, o := range r.Operations {
			if !o.Synchronizes() || o.Start == 0 || o.Seq < first || o.Seq > last {
				continue
			}
			if bySeq[o.Seq] == nil {
				bySeq[o.Seq] = make([]time.Duration, len(g.records))
			}
			start = cmp.Or(start, o.Start)
			bySeq[o.Seq][i], elapsed = o.Duration(), max(elapsed, o.End.Sub(start))
		}
	}
	return bySeq, last + 1 - first, elapsed
}

// findStragglers needs no common clock. All ranks end a synchronizing collective at about the same
// time, so a rank that spends less time in it than the others has arrived that much later.
func (g *Group) findStragglers() {
	if g.has(SlowLink) {
		return // the ranks behind a slow link end later, which breaks that assumption
	}
	bySeq, count, elapsed := g.durations()
	lateness := make([][]time.Duration, len(g.records))
	var delays []time.Duration
	for _, durations := range bySeq {
		typical := quantile.Of(durations, 0.5)
		worst := typical - slices.Min(durations)
		if worst < minLateness {
			continue
		}
		delays = append(delays, worst)
		for i, d := range durations {
			if late := typical - d; late >= worst/2 {
				lateness[i] = append(lateness[i], late)
			}
		}
	}
	for i, late := range lateness {
		if len(late) < minLateCount || len(g.Findings) >= maxListed {
			continue
		}
		rank, median := g.records[i].Group.Rank, quantile.Of(late, 0.5)
		caused, total := median.Seconds()*float64(len(late)), 0.0
		for _, d := range delays {
			total += min(d, median).Seconds() // one long pause must not hide a straggler
		}
		if median.Seconds() >= minLateness.Seconds()*g.contention(rank) &&
			caused >= max(minDelayShare*total, minElapsedShare*g.contention(rank)*elapsed.Seconds()) {
			g.report(Straggler, []int{rank}, "straggler: %s arrives %s late in %d%% of collectives (%d of %d); no link is slow",
				g.name(rank), formatDuration(median), 100*uint64(len(late))/count, len(late), count)
		}
	}
}
