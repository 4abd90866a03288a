package links

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/reduce"
)

// sample is what the link of a pair costs. The zero sample was not measured.
type sample struct {
	us, gbPerS  float64
	gb, seconds float64 // what passed in each direction to find that out, and how many seconds that took
}

// prober is a group whose hosts are measured. One rank speaks for each host.
type prober struct {
	g           *allreduce.Group
	hosts       []string // by their first ranks
	locations   []string // of the hosts: their domains, from the outermost
	names       []string // of the domains' levels, from the inside out
	hostOf      []int    // by rank
	leader      []int    // by host
	minDuration time.Duration
}

// rounds are the partners of n hosts, round by round, so that each meets each other once and none has two partners at a
// time; -1: none. (The circle method, as for tournaments.)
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

// measurePairs measures pairs of hosts at the same time. partner is by host, -1 for none. All ranks of the group call it with the
// same partners, and get all samples, by host.
func (s *prober) measurePairs(ctx context.Context, partner []int) ([]sample, error) {
	me, color := s.hostOf[s.g.Rank()], allreduce.NoColor
	if partner[me] >= 0 && s.leader[me] == s.g.Rank() {
		color = min(me, partner[me])
	}
	return s.measure(ctx, color)
}

// measure measures the pairs of ranks that have the same colour: the time of a few bytes, and the bandwidth while all pairs
// exchange many.
func (s *prober) measure(ctx context.Context, color int) ([]sample, error) {
	pair, err := s.g.Split(ctx, color, 0)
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
	if err := s.g.Barrier(ctx); err != nil { // few bytes would wait behind others' many
		return nil, err
	}
	if pair != nil {
		for ; ; size *= 2 {
			if once, err = timeAllReduce(ctx, pair, size, 2); err != nil {
				return nil, err
			}
			if once >= s.minDuration/8 || size >= lastSize {
				break
			}
		}
	}
	slowest := []float64{once.Seconds()} // all go on until each has had its turns, so that they share what they share
	if err := allreduce.AllReduce(ctx, s.g, slowest, reduce.Max); err != nil {
		return nil, err
	}
	local := make([]float64, 4)
	if pair != nil {
		duration := max(s.minDuration, time.Duration(4*slowest[0]*1e9))
		times := int(duration/max(once, 1)) + 1
		start := time.Now()
		if _, err = timeAllReduce(ctx, pair, size, times); err != nil {
			return nil, err
		}
		mean = time.Since(start) / time.Duration(times) // the mean: pairs that share a link are fast in turns
		local[0], local[1] = latency.Seconds()*1e6, float64(4*size)/max(mean-latency, 1).Seconds()/1e9
		local[2], local[3] = float64(4*size*times)/1e9, mean.Seconds()*float64(times)
	}
	all := make([]float64, 4*s.g.Size())
	if err := allreduce.AllGather(ctx, s.g, all, local); err != nil {
		return nil, err
	}
	samples := make([]sample, len(s.hosts))
	for rank, host := range s.hostOf {
		if of := all[4*rank:][:4]; of[0] > 0 {
			samples[host] = sample{of[0], of[1], of[2], of[3]}
		}
	}
	return samples, nil
}

// The sizes of what a pair exchanges, in elements of 4 bytes: more than switches let pass at once.
const (
	firstSize = 128 << 10
	lastSize  = 4 << 20
)

// timeAllReduce runs an AllReduce of that many elements over and over and returns the median time of its slowest rank, the same on
// all.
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

// matrix is what each host measured with each other.
type matrix [][]sample

// maxRounds bounds how many others each host meets.
const maxRounds = 63

// measureAll measures the hosts with each other, or each with some where there are many.
func (s *prober) measureAll(ctx context.Context) (matrix, error) {
	n := len(s.hosts)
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
		samples, err := s.measurePairs(ctx, plan[r])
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

// best is the bandwidth of a host's fastest link.
func (m matrix) best(host int) (gbPerS float64) {
	for _, s := range m[host] {
		gbPerS = max(gbPerS, s.gbPerS)
	}
	return gbPerS
}
