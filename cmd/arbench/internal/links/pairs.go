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
	us, gbPerS float64
	gb, long   float64 // what passed in each direction to find that out, and how many seconds that took
}

// survey is a group whose hosts are measured. One rank speaks for each host.
type survey struct {
	g       *allreduce.Group
	hosts   []string // by their first ranks
	places  []string // of the hosts: their domains, from the outermost
	names   []string // of the domains' levels, from the inside out
	hostOf  []int    // by rank
	speaker []int    // by host
	long    time.Duration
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

// atOnce measures pairs of hosts at the same time. partner is by host, -1 for none. All ranks of the group call it with the
// same partners, and get all samples, by host.
func (s *survey) atOnce(ctx context.Context, partner []int) ([]sample, error) {
	me, colour := s.hostOf[s.g.Rank()], allreduce.NoColor
	if partner[me] >= 0 && s.speaker[me] == s.g.Rank() {
		colour = min(me, partner[me])
	}
	return s.measure(ctx, colour)
}

// measure measures the pairs of ranks that have the same colour: the time of a few bytes, and the bandwidth while all pairs
// exchange many.
func (s *survey) measure(ctx context.Context, colour int) ([]sample, error) {
	pair, err := s.g.Split(ctx, colour, 0)
	if err != nil {
		return nil, err
	}
	if pair != nil {
		defer pair.Close()
	}
	var few, once, many time.Duration
	size := firstSize
	if pair != nil {
		if few, err = repeat(ctx, pair, 1, 50); err != nil {
			return nil, err
		}
	}
	if err := s.g.Barrier(ctx); err != nil { // few bytes would wait behind others' many
		return nil, err
	}
	if pair != nil {
		for ; ; size *= 2 {
			if once, err = repeat(ctx, pair, size, 2); err != nil {
				return nil, err
			}
			if once >= s.long/8 || size >= lastSize {
				break
			}
		}
	}
	slowest := []float64{once.Seconds()} // all go on until each has had its turns, so that they share what they share
	if err := allreduce.AllReduce(ctx, s.g, slowest, reduce.Max); err != nil {
		return nil, err
	}
	mine := make([]float64, 4)
	if pair != nil {
		long := max(s.long, time.Duration(4*slowest[0]*1e9))
		times := int(long/max(once, 1)) + 1
		start := time.Now()
		if _, err = repeat(ctx, pair, size, times); err != nil {
			return nil, err
		}
		many = time.Since(start) / time.Duration(times) // the mean: pairs that share a link are fast in turns
		mine[0], mine[1] = few.Seconds()*1e6, float64(4*size)/max(many-few, 1).Seconds()/1e9
		mine[2], mine[3] = float64(4*size*times)/1e9, many.Seconds()*float64(times)
	}
	all := make([]float64, 4*s.g.Size())
	if err := allreduce.AllGather(ctx, s.g, all, mine); err != nil {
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

// repeat runs an AllReduce of that many elements over and over and returns the median time of its slowest rank, the same on
// all.
func repeat(ctx context.Context, g *allreduce.Group, elements, times int) (time.Duration, error) {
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

// mostRounds bounds how many others each host meets.
const mostRounds = 63

// all measures the hosts with each other, or each with some where there are many.
func (s *survey) all(ctx context.Context) (matrix, error) {
	n := len(s.hosts)
	m := make(matrix, n)
	for i := range m {
		m[i] = make([]sample, n)
	}
	if n < 2 {
		return m, nil
	}
	plan := rounds(n)
	step := (len(plan) + mostRounds - 1) / mostRounds
	for r := 0; r < len(plan); r += step {
		samples, err := s.atOnce(ctx, plan[r])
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
