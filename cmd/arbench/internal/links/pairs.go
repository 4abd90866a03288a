package links

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/reduce"
)

// sample holds the latency and bandwidth of a link. The zero value means not measured.
type sample struct {
	us, gbPerS  float64
	gb, seconds float64 // volume per direction and duration of the bandwidth test
}

// prober measures the links between the hosts of a group, using one leader rank per host.
type prober struct {
	g           *allreduce.Group
	hosts       []string // ordered by lowest rank
	locations   []string // domain path of each host, outermost first
	names       []string // level names, innermost first
	hostOf      []int    // by rank
	leader      []int    // by host
	minDuration time.Duration
}

// rounds returns a round-robin tournament for n hosts, built with the circle method. all[r][h] is
// the partner of host h in round r, or -1 if h is idle.
func rounds(n int) (all [][]int) {
	even := n + n%2
	for r := range even - 1 {
		partner := make([]int, even)
		partner[even-1], partner[r] = r, even-1
		for i := 1; i < even/2; i++ {
			a, b := (r+i)%(even-1), (r-i+even-1)%(even-1)
			partner[a], partner[b] = b, a
		}
		partner = partner[:n]
		for i, p := range partner {
			if p >= n {
				partner[i] = -1
			}
		}
		all = append(all, partner)
	}
	return all
}

// measurePairs measures host pairs concurrently and returns the samples by host. partner[h] is the
// partner of host h, or -1. All ranks must call it with the same partners.
func (p *prober) measurePairs(ctx context.Context, partner []int) ([]sample, error) {
	me, color := p.hostOf[p.g.Rank()], allreduce.NoColor
	if partner[me] >= 0 && p.leader[me] == p.g.Rank() {
		color = min(me, partner[me])
	}
	return p.measure(ctx, color)
}

// measure measures each pair of ranks with the same color: first the latency, then the bandwidth
// while all pairs are active.
func (p *prober) measure(ctx context.Context, color int) ([]sample, error) {
	pair, err := p.g.Split(ctx, color, 0)
	if err != nil {
		return nil, err
	}
	if pair != nil {
		defer pair.Close()
	}
	var latency, once, mean time.Duration
	size := firstSize
	if pair != nil {
		if latency, err = timeAllReduce(ctx, pair, 1, 50); err != nil {
			return nil, err
		}
	}
	if err := p.g.Barrier(ctx); err != nil { // keep bulk traffic out of the latency test
		return nil, err
	}
	if pair != nil {
		for ; ; size *= 2 {
			if once, err = timeAllReduce(ctx, pair, size, 2); err != nil {
				return nil, err
			}
			if once >= p.minDuration/8 || size >= lastSize {
				break
			}
		}
	}
	// Run all pairs for the same duration, so that they contend for shared links throughout.
	slowest := []float64{once.Seconds()}
	if err := allreduce.AllReduce(ctx, p.g, slowest, reduce.Max); err != nil {
		return nil, err
	}
	local := make([]float64, 4)
	if pair != nil {
		duration := max(p.minDuration, time.Duration(4*slowest[0]*1e9))
		times := int(duration/max(once, 1)) + 1
		start := time.Now()
		if _, err = timeAllReduce(ctx, pair, size, times); err != nil {
			return nil, err
		}
		// Use the mean, because pairs that share a link alternate between fast and slow iterations.
		mean = time.Since(start) / time.Duration(times)
		local[0], local[1] = latency.Seconds()*1e6, float64(4*size)/max(mean-latency, 1).Seconds()/1e9
		local[2], local[3] = float64(4*size*times)/1e9, mean.Seconds()*float64(times)
	}
	all := make([]float64, 4*p.g.Size())
	if err := allreduce.AllGather(ctx, p.g, all, local); err != nil {
		return nil, err
	}
	samples := make([]sample, len(p.hosts))
	for rank, host := range p.hostOf {
		if values := all[4*rank:][:4]; values[0] > 0 {
			samples[host] = sample{values[0], values[1], values[2], values[3]}
		}
	}
	return samples, nil
}

// Size range of the bandwidth test in float32 elements, chosen to exceed switch burst buffers.
const (
	firstSize = 128 << 10
	lastSize  = 4 << 20
)

// timeAllReduce runs an AllReduce the given number of times and returns the largest per-rank
// median. The result is identical on all ranks.
func timeAllReduce(ctx context.Context, g *allreduce.Group, elements, times int) (time.Duration, error) {
	x := make([]float32, elements)
	took := make([]float64, times)
	for i := range times {
		start := time.Now()
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return 0, fmt.Errorf("measure %d bytes: %w", 4*elements, err)
		}
		took[i] = time.Since(start).Seconds()
	}
	slowest := []float64{bench.Median(took)}
	err := allreduce.AllReduce(ctx, g, slowest, reduce.Max)
	return time.Duration(slowest[0] * 1e9), err
}

// matrix holds the sample for each pair of hosts.
type matrix [][]sample

// maxRounds limits the number of partners per host.
const maxRounds = 63

// measureAll measures all host pairs, or a subset if that would exceed maxRounds.
func (p *prober) measureAll(ctx context.Context) (matrix, error) {
	n := len(p.hosts)
	m := make(matrix, n)
	for i := range m {
		m[i] = make([]sample, n)
	}
	if n < 2 {
		return m, nil
	}
	plan := rounds(n)
	step := (len(plan) + maxRounds - 1) / maxRounds
	for r := 0; r < len(plan); r += step {
		samples, err := p.measurePairs(ctx, plan[r])
		if err != nil {
			return nil, err
		}
		for a, b := range plan[r] {
			if b >= 0 {
				m[a][b] = samples[a]
			}
		}
	}
	return m, nil
}

// best returns the bandwidth of host's fastest link.
func (m matrix) best(host int) (gbPerS float64) {
	for _, s := range m[host] {
		gbPerS = max(gbPerS, s.gbPerS)
	}
	return gbPerS
}
