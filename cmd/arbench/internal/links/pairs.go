package links

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/reduce"
)

// sample holds the latency and bandwidth of a link. The zero value means not measured.
type sample struct {
	us, gbPerS  float64
	roundTrip   time.Duration // the shortest, which noise affects least
	gb, seconds float64       // volume per direction and duration of the bandwidth test
}

func (s sample) measured() bool { return s.gbPerS > 0 }

// medianSample returns the median latency and the median bandwidth of samples, or zeros if there are none.
func medianSample(samples []sample) sample {
	var us, gbPerS []float64
	for _, s := range samples {
		us = append(us, s.us)
		gbPerS = append(gbPerS, s.gbPerS)
	}
	return sample{us: bench.Median(us), gbPerS: bench.Median(gbPerS)}
}

// matrix holds the sample for each pair of hosts.
type matrix [][]sample

// best returns the bandwidth of host's fastest link.
func (m matrix) best(host int) (gbPerS float64) {
	for _, s := range m[host] {
		gbPerS = max(gbPerS, s.gbPerS)
	}
	return gbPerS
}

// A pairing holds the partner of each host, or idle.
type pairing []int

const idle = -1

// newPairing returns a pairing in which all n hosts are idle.
func newPairing(n int) pairing { return slices.Repeat(pairing{idle}, n) }

func (partner pairing) connect(a, b int) {
	partner[a] = b
	partner[b] = a
}

// maxRounds limits the number of partners per host.
const maxRounds = 63

// rounds returns a round-robin tournament for n hosts, or evenly spaced rounds of it if it has more
// than maxRounds.
//
// It uses the circle method. An odd number of hosts sit in a circle. In round r, the hosts at equal
// distances on either side of host r are partners. Host r itself plays the last host if that is not
// part of the circle, which is the case for even n.
func rounds(n int) []pairing {
	if n < 2 {
		return nil
	}
	circle := n - 1 + n%2
	step := (circle + maxRounds - 1) / maxRounds

	var all []pairing
	for r := 0; r < circle; r += step {
		partner := newPairing(n)
		for distance := 1; distance <= circle/2; distance++ {
			partner.connect((r+distance)%circle, (r-distance+circle)%circle)
		}
		if circle < n {
			partner.connect(r, n-1)
		}
		all = append(all, partner)
	}
	return all
}

// measureAll measures all host pairs, or a subset if that would exceed maxRounds.
func (p *prober) measureAll(ctx context.Context) (matrix, error) {
	n := len(p.hosts)
	m := make(matrix, n)
	for i := range m {
		m[i] = make([]sample, n)
	}

	for _, partner := range rounds(n) {
		samples, err := p.measurePairs(ctx, partner)
		if err != nil {
			return nil, err
		}
		for a, b := range partner {
			if b != idle {
				m[a][b] = samples[a]
			}
		}
	}
	return m, nil
}

// measurePairs measures host pairs concurrently and returns the samples by host.
func (p *prober) measurePairs(ctx context.Context, partner pairing) ([]sample, error) {
	me := p.hostOf[p.g.Rank()]
	isLeader := p.g.Rank() == p.hosts[me].ranks[0]

	color := allreduce.NoColor
	if isLeader && partner[me] != idle {
		color = min(me, partner[me])
	}
	return p.measure(ctx, color)
}

// measure measures each pair of ranks with the same color, and returns the samples by host. Unlike
// the other arguments of a prober's methods, color differs between the ranks.
func (p *prober) measure(ctx context.Context, color int) ([]sample, error) {
	pair, err := p.g.Split(ctx, color, 0)
	if err != nil {
		return nil, err
	}
	if pair != nil {
		defer pair.Close()
	}

	mine, err := p.measureOwnLink(ctx, pair)
	if err != nil {
		return nil, err
	}
	byRank := make([]sample, p.g.Size())
	if err := allreduce.AllGather(ctx, p.g, byRank, []sample{mine}); err != nil {
		return nil, err
	}

	byHost := make([]sample, len(p.hosts))
	for rank, s := range byRank {
		if s.us > 0 {
			byHost[p.hostOf[rank]] = s
		}
	}
	return byHost, nil
}

const (
	// elementSize is the size of a float32, of which all measured messages consist.
	elementSize = 4
	// The bandwidth test sends between firstSize and lastSize elements, to exceed switch burst buffers.
	firstSize, lastSize = 128 << 10, 4 << 20
	// minDuration is the minimum duration of the bandwidth test.
	minDuration = 100 * time.Millisecond
	// The latency test lasts for minDuration, within these numbers of round trips. With fewer, a busy host may
	// delay them all, and seem to be a site of its own.
	minRoundTrips, maxRoundTrips = 12, 25
)

// measureOwnLink measures the link between the two ranks of pair: first the latency, then the
// bandwidth while all pairs are active. A rank whose pair is nil only keeps step with the others, and
// gets the zero sample.
func (p *prober) measureOwnLink(ctx context.Context, pair *allreduce.Group) (sample, error) {
	var latency, roundTrip time.Duration
	var err error
	if pair != nil {
		latency, roundTrip, err = measureLatency(ctx, pair)
		if err != nil {
			return sample{}, err
		}
	}
	if err := p.g.Barrier(ctx); err != nil { // keep bulk traffic out of the latency test
		return sample{}, err
	}

	var elements int
	var perCall time.Duration
	if pair != nil {
		elements, perCall, err = chooseSize(ctx, pair, latency)
		if err != nil {
			return sample{}, err
		}
	}

	// Run all pairs for the same duration, so that they contend for shared links throughout. It allows
	// the slowest pair four calls.
	slowest := []float64{perCall.Seconds()}
	if err := allreduce.AllReduce(ctx, p.g, slowest, reduce.Max); err != nil {
		return sample{}, err
	}
	if pair == nil {
		return sample{}, nil
	}
	duration := max(minDuration, time.Duration(4*slowest[0]*1e9))
	calls := int(duration/max(perCall, 1)) + 1
	s, err := measureBandwidth(ctx, pair, elements, calls, latency)
	s.roundTrip = roundTrip
	return s, err
}

// measureLatency returns the median one-way latency between the ranks of pair, and their shortest round trip.
// Both are identical on the two ranks.
//
// It times two calls together. If one rank is ahead, its calls take a round trip and no time in turn.
func measureLatency(ctx context.Context, pair *allreduce.Group) (latency, shortest time.Duration, err error) {
	var seconds []float64
	start := time.Now()
	for more := true; more; {
		// Both ranks must stop together, so the calls carry their wish to continue.
		var wish [1]float32
		if len(seconds)+1 < minRoundTrips || (len(seconds)+1 < maxRoundTrips && time.Since(start) < minDuration) {
			wish[0] = 1
		}

		sent := time.Now()
		for range 2 {
			if err := allreduce.AllReduce(ctx, pair, wish[:], reduce.Max); err != nil {
				return 0, 0, fmt.Errorf("measure latency: %w", err)
			}
		}
		seconds = append(seconds, time.Since(sent).Seconds())
		more = wish[0] != 0
	}

	slowest := []float64{bench.Median(seconds) / 2, slices.Min(seconds)}
	err = allreduce.AllReduce(ctx, pair, slowest, reduce.Max)
	return time.Duration(slowest[0] * 1e9), time.Duration(slowest[1] * 1e9), err
}

// chooseSize doubles the message size until a call takes an eighth of minDuration, and four times the
// latency. It returns the size and the duration of a call.
func chooseSize(ctx context.Context, pair *allreduce.Group, latency time.Duration) (elements int, perCall time.Duration, err error) {
	for elements = firstSize; ; elements *= 2 {
		perCall, err = timeAllReduce(ctx, pair, elements, 2)
		if err != nil {
			return 0, 0, err
		}
		if perCall >= max(minDuration/8, 4*latency) || elements >= lastSize {
			return elements, perCall, nil
		}
	}
}

// measureBandwidth completes the sample of a link whose latency is known. With the flat algorithm, an
// AllReduce of two ranks sends the whole message in each direction.
func measureBandwidth(ctx context.Context, pair *allreduce.Group, elements, calls int, latency time.Duration) (sample, error) {
	start := time.Now()
	if _, err := timeAllReduce(ctx, pair, elements, calls); err != nil {
		return sample{}, err
	}
	// Use the mean, because pairs that share a link alternate between fast and slow iterations.
	mean := time.Since(start) / time.Duration(calls)

	bytes := elementSize * elements
	transferTime := max(mean-latency, 1)
	return sample{
		us:      latency.Seconds() * 1e6,
		gbPerS:  float64(bytes) / transferTime.Seconds() / 1e9,
		gb:      float64(bytes*calls) / 1e9,
		seconds: mean.Seconds() * float64(calls),
	}, nil
}

// timeAllReduce runs an AllReduce the given number of times and returns the largest per-rank
// median. The result is identical on all ranks.
func timeAllReduce(ctx context.Context, g *allreduce.Group, elements, calls int) (time.Duration, error) {
	x := make([]float32, elements)
	seconds := make([]float64, calls)
	for i := range calls {
		start := time.Now()
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return 0, fmt.Errorf("measure %d bytes: %w", elementSize*elements, err)
		}
		seconds[i] = time.Since(start).Seconds()
	}

	slowest := []float64{bench.Median(seconds)}
	err := allreduce.AllReduce(ctx, g, slowest, reduce.Max)
	return time.Duration(slowest[0] * 1e9), err
}
