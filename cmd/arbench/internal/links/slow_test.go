package links

import (
	"context"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestFindSlow(t *testing.T) {
	const ok, slow = nic, nic / 2
	oneRack := []string{"", "", "", ""}
	slowHost3 := [][]float64{{ok}, {ok, ok}, {slow, slow, slow}}
	slowLink := [][]float64{{ok}, {ok, slow}, {ok, ok, ok}}

	for _, test := range []struct {
		name       string
		locations  []string
		bandwidths [][]float64 // see newMatrix
		again      float64     // the result of measuring a link again
		want       []string
		wantAgain  []rankPair // the links that are measured again
		wantAlone  int        // the number of hosts that are not compared
	}{
		{name: "within the tolerance", locations: oneRack, bandwidths: [][]float64{{ok}, {ok, 0.71 * ok}, {0.71 * ok, 0.71 * ok, 0.71 * ok}}},
		{
			name:       "slow last host",
			locations:  oneRack,
			bandwidths: slowHost3,
			again:      slow,
			want:       []string{"host h3: 20 MB/s (typical: 40 MB/s)"},
			wantAgain:  []rankPair{{2, 3}},
		},
		{
			// Its links to hosts 1 and 2 would also count as slow links.
			name:       "slow host with very slow links",
			locations:  []string{"", "", "", "", ""},
			bandwidths: [][]float64{{slow / 10}, {ok, slow}, {ok, slow, ok}, {ok, slow / 10, ok, ok}},
			again:      slow / 10,
			want:       []string{"host h1: 2 MB/s (typical: 40 MB/s)"},
			wantAgain:  []rankPair{{1, 4}},
		},
		{name: "host recovers", locations: oneRack, bandwidths: slowHost3, again: ok, wantAgain: []rankPair{{2, 3}}},
		{
			name:       "first host recovers",
			locations:  oneRack,
			bandwidths: [][]float64{{slow}, {slow, ok}, {slow, ok, ok}},
			again:      ok,
			wantAgain:  []rankPair{{0, 3}},
		},
		{
			name:       "slow link",
			locations:  oneRack,
			bandwidths: slowLink,
			again:      slow,
			want:       []string{"link between h1 and h2: 20 MB/s (typical for these hosts: 40 MB/s)"},
			wantAgain:  []rankPair{{1, 2}},
		},
		{name: "link recovers", locations: oneRack, bandwidths: slowLink, again: ok, wantAgain: []rankPair{{1, 2}}},
		{name: "unmeasured links", locations: oneRack, bandwidths: [][]float64{{ok}, {ok, 0}, {ok, 0, 0}}},
		{name: "host without measured links", locations: oneRack, bandwidths: [][]float64{{ok}, {ok, ok}, {0, 0, 0}}, wantAlone: 1},
		{name: "alone in its rack", locations: []string{"rack=a", "rack=a", "rack=a", "rack=b"}, bandwidths: slowHost3, wantAlone: 1},
		{
			name:       "a whole rack is slow",
			locations:  []string{"rack=a", "rack=a", "rack=b", "rack=b"},
			bandwidths: [][]float64{{ok}, {slow / 10, slow / 10}, {slow / 10, slow / 10, slow / 2}},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			n := &fakeNetwork{locations: test.locations, bandwidth: func(rankPair, int) float64 { return test.again }}
			n.run(t, func(ctx context.Context, p *prober) error {
				found, compared, err := p.findSlow(ctx, newMatrix(test.bandwidths...))
				assert.Equal(t, test.want, found)
				assert.Equal(t, len(test.locations)-test.wantAlone, compared)
				return err
			})
			assert.ElementsMatch(t, test.wantAgain, slices.Collect(maps.Keys(n.measurements)))
		})
	}
}

func TestFormatRate(t *testing.T) {
	assert.Equal(t, "99 MB/s", formatRate(0.099))
	assert.Equal(t, "0.1 GB/s", formatRate(0.1))
}
