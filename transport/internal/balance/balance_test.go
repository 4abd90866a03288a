package balance

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// drawNetwork returns a single link without limits, from 100 Mbit/s to 25 Gbit/s, and a chunk size that fills it.
func drawNetwork(random *rand.Rand) (n network, chunkBytes int) {
	logUniform := func(low, high float64) float64 { return low * math.Pow(high/low, random.Float64()) }

	rate := logUniform(100, 25_000) * mbit
	n = network{
		links:     []float64{rate},
		roundTrip: seconds(logUniform(16<<10, 512<<10) / rate),
		jitter:    time.Duration(logUniform(0.1, 3) * float64(time.Millisecond)),
	}
	return n, max(int(logUniform(1<<20, 4<<20)), int(rate*0.004))
}

// forNetworks calls run with the networks of many seeds, and returns its results in ascending order.
func forNetworks(run func(n network, chunkBytes int, seed uint64, random *rand.Rand) float64) []float64 {
	var results []float64
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 1))
		n, chunkBytes := drawNetwork(random)
		results = append(results, run(n, chunkBytes, seed, random))
	}
	slices.Sort(results)
	return results
}

// efficiency returns the share of the capacity that s achieves after some calls.
func (s *simulation) efficiency(warmUp, chunkBytes int) float64 {
	const chunks, calls = 6, 4
	for range warmUp {
		s.call(chunks, chunkBytes)
	}

	slowness := 0.0
	for range calls {
		slowness += s.capacity() / s.call(chunks, chunkBytes)
	}
	return calls / slowness
}

func TestLinkIsFilled(t *testing.T) {
	for _, test := range []struct {
		name          string
		change        func(*network, *rand.Rand)
		warmUp        int // calls
		worst, median float64
	}{
		{"no limit", func(*network, *rand.Rand) {}, 0, 0.9, 0.97},
		{"limited sockets", func(n *network, random *rand.Rand) {
			n.limit = n.links[0] / (2 + 8*random.Float64())
		}, 2, 0.8, 0.95},
		{"unequal sockets", func(n *network, random *rand.Rand) {
			n.limit = n.links[0] / (2 + 4*random.Float64())
			n.slowShare = 0.25
		}, 2, 0.8, 0.95},
		{"unequal links", func(n *network, random *rand.Rand) {
			n.links = append(n.links, n.links[0]/math.Pow(100, random.Float64()))
			random.Shuffle(2, func(i, j int) { n.links[i], n.links[j] = n.links[j], n.links[i] })
		}, 8, 0.6, 0.95},
	} {
		t.Run(test.name, func(t *testing.T) {
			shares := forNetworks(func(n network, chunkBytes int, seed uint64, random *rand.Rand) float64 {
				test.change(&n, random)
				return newSimulation(n, seed).efficiency(test.warmUp, chunkBytes)
			})

			worst := shares[0]
			median := shares[len(shares)/2]
			t.Logf("worst %.2f, 10%% %.2f, median %.2f", worst, shares[len(shares)/10], median)

			assert.GreaterOrEqual(t, worst, test.worst)
			assert.GreaterOrEqual(t, median, test.median)
		})
	}
}

func TestOneSocketSufficesWithoutLimit(t *testing.T) {
	sockets := forNetworks(func(n network, chunkBytes int, seed uint64, _ *rand.Rand) float64 {
		s := newSimulation(n, seed)
		most := 0
		for range 10 {
			s.call(6, chunkBytes)
			most = max(most, s.InUse())
		}
		return float64(most)
	})
	assert.EqualValues(t, 1, sockets[len(sockets)*95/100], "the noise may mislead a few trials")
}

// TestQueueOfOtherTraffic checks that backlogs cover a delay that the shortest round trip does not show.
func TestQueueOfOtherTraffic(t *testing.T) {
	s := newSimulation(network{links: []float64{500 * mbit}, limit: 100 * mbit, roundTrip: time.Millisecond}, 1)
	s.efficiency(2, 4<<20)

	s.queue = 100 * time.Millisecond
	assert.Greater(t, s.efficiency(1, 32<<20), 0.8)
}

// TestHiddenBacklog checks a kernel that reveals only that a socket is full.
func TestHiddenBacklog(t *testing.T) {
	s := newSimulation(network{links: []float64{500 * mbit}, limit: 100 * mbit, roundTrip: time.Millisecond, buffer: 512 << 10}, 1)
	assert.Greater(t, s.efficiency(3, 8<<20), 0.75)
}

// TestBacklogIsBounded checks that several sockets do not build a long queue, behind which a retransmission would wait.
func TestBacklogIsBounded(t *testing.T) {
	s := newSimulation(network{links: []float64{200 * mbit}, limit: 90 * mbit, roundTrip: 20 * time.Millisecond}, 1)
	s.callUntil(2*time.Second, 2<<20)

	var longestQueue time.Duration
	s.onStep = func() { longestQueue = max(longestQueue, s.linkFree[0]-s.now) }
	assert.Greater(t, s.efficiency(0, 8<<20), 0.95)
	assert.Less(t, longestQueue, 120*time.Millisecond)
}

// TestSocketRecovers checks that a socket is used again after it has been too slow for any piece.
func TestSocketRecovers(t *testing.T) {
	s := newSimulation(network{links: []float64{800 * mbit}, limit: 50 * mbit, roundTrip: time.Millisecond}, 1)
	s.callUntil(time.Second, 2<<20)

	victim := s.sockets[1]
	victim.slowdown = 50
	s.callUntil(s.now+3*time.Second, 2<<20)

	victim.slowdown = 1
	s.callUntil(s.now+5*time.Second, 2<<20)
	before := victim.sent
	s.call(6, 2<<20)
	assert.Greater(t, victim.sent-before, 12<<20/len(s.sockets)/2, "half of an equal share")
}
