package links

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
)

func TestNewProber(t *testing.T) {
	for _, test := range []struct {
		name       string
		locations  []string // of ranks on the hosts a, b and a
		wantHosts  []host
		wantLevels []string
	}{
		{
			name:      "unknown",
			locations: []string{"", "rack=", ""},
			wantHosts: []host{{"a", "", []int{0, 2}}, {"b", "", []int{1}}},
		},
		{
			name:       "pods on nodes",
			locations:  []string{"block=b1/rack=r1/node=n1", "block=b1/rack=r1/node=n1", "block=b1/rack=r2/node=n2"},
			wantHosts:  []host{{"n1", "b1/r1", []int{0, 1}}, {"n2", "b1/r2", []int{2}}},
			wantLevels: []string{"rack", "block"},
		},
		{
			name:       "racks with one name",
			locations:  []string{"zone=x/rack=r1", "zone=y/rack=r1", "zone=x/rack=r1"},
			wantHosts:  []host{{"a", "x/r1", []int{0, 2}}, {"b", "y/r1", []int{1}}},
			wantLevels: []string{"rack", "zone"},
		},
		{
			name:      "different levels",
			locations: []string{"rack=r1", "block=b1", "rack=r1"},
			wantHosts: []host{{"a", "r1", []int{0, 2}}, {"b", "b1", []int{1}}},
		},
	} {
		p, err := newProber(nil, []string{"a", "b", "a"}, test.locations)
		require.NoError(t, err, test.name)
		assert.Equal(t, test.wantHosts, p.hosts, test.name)
		assert.Equal(t, test.wantLevels, p.levelNames, test.name)
	}
}

func TestNodesWithOneName(t *testing.T) {
	_, err := newProber(nil, []string{"a", "b"}, []string{"zone=x/node=n1", "zone=y/node=n1"})
	assert.ErrorContains(t, err, `rank 0 at "zone=x/node=n1" and rank 1 at "zone=y/node=n1" are both on a node named n1`)

	_, err = newProber(nil, []string{"localhost", "localhost"}, []string{"zone=x", "zone=y"})
	assert.ErrorContains(t, err, "a different node=NAME on each host")
}

// If the first elements were ignored, the two racks would become one.
func TestDomainWithoutLevel(t *testing.T) {
	_, err := newProber(nil, []string{"a", "b"}, []string{"x/rack=r1", "y/rack=r1"})
	assert.ErrorContains(t, err, `the location "x/rack=r1" of rank 0 does not say what x is`)

	_, err = newProber(nil, []string{"a", "b"}, []string{"rack=r1/a", "rack=r1/b"})
	assert.NoError(t, err)
}

// describe formats levels with two digits, which hides the small overhead of a measurement.
func describe(levels []placement.Level) (lines []string) {
	for _, l := range levels {
		line := fmt.Sprintf("%s %.0f µs %.2g GB/s", l.Name, l.LatencyUS, l.GBPerS)
		if l.Assumed {
			line += " assumed"
		}
		lines = append(lines, line)
	}
	return lines
}

// twoRacks is the bandwidth of four hosts, of which the even and the odd ones share a rack.
func twoRacks(link rankPair, _ int) float64 {
	if link[0]%2 == link[1]%2 {
		return nic
	}
	return nic / 4
}

// twoSites is the distance between hosts, of which the even and the odd ones share a site.
func twoSites(link rankPair) time.Duration {
	if link[0]%2 == link[1]%2 {
		return 0
	}
	return 3 * time.Millisecond
}

func TestSurvey(t *testing.T) {
	testenv.Long(t)
	// Two pairs use the uplink at once.
	twoRackLevels := []string{"node 5 µs 10 GB/s assumed", "rack 20 µs 0.04 GB/s", "cluster 20 µs 0.02 GB/s"}

	for _, test := range []struct {
		name          string
		network       *fakeNetwork
		wantLevels    []string
		wantLocations []string
		wantInferred  bool
	}{
		{
			name:          "known racks",
			network:       &fakeNetwork{locations: []string{"rack=a", "rack=b", "rack=a", "rack=b"}, bandwidth: twoRacks},
			wantLevels:    twoRackLevels,
			wantLocations: []string{"a", "b", "a", "b"},
		},
		{
			name:          "inferred racks",
			network:       &fakeNetwork{locations: make([]string, 4), bandwidth: twoRacks},
			wantLevels:    twoRackLevels,
			wantLocations: []string{"rack1", "rack2", "rack1", "rack2"},
			wantInferred:  true,
		},
		{
			name:    "inferred sites",
			network: &fakeNetwork{locations: make([]string, 4), distance: twoSites},
			// The latency takes a fifth of each call, while two pairs use the uplink.
			wantLevels:    []string{"node 5 µs 10 GB/s assumed", "zone 20 µs 0.04 GB/s", "cluster 3020 µs 0.063 GB/s"},
			wantLocations: []string{"site1", "site2", "site1", "site2"},
			wantInferred:  true,
		},
		{
			name:          "labels instead of sites",
			network:       &fakeNetwork{locations: []string{"rack=a", "rack=b", "rack=a", "rack=b"}, distance: twoSites},
			wantLevels:    []string{"node 5 µs 10 GB/s assumed", "rack 20 µs 0.04 GB/s", "cluster 3020 µs 0.063 GB/s"},
			wantLocations: []string{"a", "b", "a", "b"},
		},
		{
			name:          "inconsistent locations and no racks",
			network:       &fakeNetwork{locations: []string{"rack=a", "block=b", ""}},
			wantLevels:    []string{"node 5 µs 10 GB/s assumed", "cluster 20 µs 0.04 GB/s"},
			wantLocations: []string{"", "", ""},
		},
		{
			name:    "one host per rack, one rack per block",
			network: &fakeNetwork{locations: []string{"block=x/rack=a", "block=y/rack=b"}},
			wantLevels: []string{
				"node 5 µs 10 GB/s assumed", "rack 20 µs 0.04 GB/s", "block 20 µs 0.04 GB/s assumed", "cluster 20 µs 0.04 GB/s",
			},
			wantLocations: []string{"x/a", "y/b"},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := test.network.survey(t)

			var locations []string
			for _, n := range r.Topology.Nodes() {
				locations = append(locations, n.Location)
			}
			assert.Equal(t, test.wantLocations, locations)
			assert.Equal(t, test.wantLevels, describe(r.Topology.Levels()))
			assert.Equal(t, test.wantInferred, r.Inferred)
			assert.Empty(t, r.Slow)
		})
	}
}

// TestSeveralRanksPerHost checks that the first rank of a host measures the network, and the first two
// the host itself.
func TestSeveralRanksPerHost(t *testing.T) {
	n := &fakeNetwork{
		locations: []string{"node=a", "node=b", "node=a", "node=a"},
		bandwidth: func(link rankPair, _ int) float64 {
			if link == (rankPair{0, 2}) {
				return nic
			}
			return nic / 2
		},
	}
	r := n.survey(t)

	assert.Equal(t, map[rankPair]int{{0, 1}: 1, {0, 2}: 1}, n.measurements)
	assert.Equal(t, []placement.Node{{Name: "a", Slots: 3}, {Name: "b", Slots: 1}}, r.Topology.Nodes())
	assert.Equal(t, []string{"node 20 µs 0.04 GB/s", "cluster 20 µs 0.02 GB/s"}, describe(r.Topology.Levels()))
}

func TestInvalidHostName(t *testing.T) {
	n := &fakeNetwork{locations: []string{"node=a b", "node=c"}}
	n.run(t, func(ctx context.Context, p *prober) error {
		_, err := p.survey(ctx)
		assert.ErrorContains(t, err, `invalid node name "a b"`)
		return nil
	})
}

// useSmallSizes shortens the measurement of the predictions.
func useSmallSizes(t *testing.T) {
	all := sizes
	sizes = []int{1 << 10, 4 << 10}
	t.Cleanup(func() { sizes = all })
}

func measureEverything(ctx context.Context, g *allreduce.Group) (*Report, error) {
	r, err := Survey(ctx, g)
	if err != nil {
		return nil, err
	}
	return r, r.MeasureAllReduce(ctx, g)
}

// TestMeasure runs in real time, because the overlap is measured with a real computation.
func TestMeasure(t *testing.T) {
	useSmallSizes(t)
	reports := make([]*Report, 2)
	allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) (err error) {
		reports[g.Rank()], err = measureEverything(ctx, g)
		return err
	}, allreducetest.InProcess())

	r := reports[0]
	assert.Equal(t, r.Topology.Levels(), reports[1].Topology.Levels())
	assert.Equal(t, r.Predictions, reports[1].Predictions)
	assert.Equal(t, r.Overlap, reports[1].Overlap)

	require.Len(t, r.Topology.Nodes(), 1)
	assert.False(t, r.Topology.Levels()[0].Assumed)
	assert.InDelta(t, 0.5, r.Overlap, 0.5)
	require.NotEmpty(t, r.Predictions)
	for i, p := range r.Predictions {
		assert.Equal(t, sizes[i], p.Bytes)
		assert.Positive(t, p.Predicted)
		assert.Positive(t, p.Measured)
	}
}

// TestSingleRank checks a group that has no link to measure.
func TestSingleRank(t *testing.T) {
	allreducetest.Run(t, 1, func(ctx context.Context, g *allreduce.Group) error {
		r, err := measureEverything(ctx, g)
		if err != nil {
			return err
		}
		assert.Equal(t, []string{"node 5 µs 10 GB/s assumed", "cluster 5 µs 10 GB/s assumed"}, describe(r.Topology.Levels()))
		assert.Empty(t, r.Predictions)
		assert.Zero(t, r.Overlap)
		return nil
	}, allreducetest.InProcess())
}
