package tuner

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestUplinks(t *testing.T) {
	assert.Empty(t, Uplinks(nil))
	for _, c := range []struct {
		name, locations string
		want            []Uplink
	}{
		{"unknown", ",,", nil},
		{"nodes only", "node=a,node=b", nil},
		{"one rack", "rack=1/node=a,rack=1/node=b", nil},
		{"contiguous", "rack=1/node=a,rack=1/node=b,rack=2/node=c,rack=2/node=d", []Uplink{{0, 0, 1, 1}}},
		{"alternating", "rack=1/node=a,rack=2/node=b,rack=1/node=c,rack=2/node=d", []Uplink{{0, 1, 0, 1}}},
		{"no node names", "rack=1,rack=2,rack=2,rack=2", []Uplink{{0, 1, 1, 1}}},
		{"wraparound", "rack=1,rack=2,rack=1", []Uplink{{0, 1, 0}}},
		{"unnamed levels", "r1/a,r1/b,r2/c", []Uplink{{0, 0, 1}}},
		{"common block", "block=1/rack=1,block=1/rack=2", []Uplink{{0, 1}}},
		{"rack names repeat", "block=1/rack=1,block=1/rack=2,block=2/rack=1,block=2/rack=2", []Uplink{{0, 0, 1, 1}, {0, 1, 2, 3}}},
		{"partly unknown", "rack=1/node=a,rack=1/node=b,", []Uplink{{0, 0, 1}}},
	} {
		assert.Equal(t, c.want, Uplinks(strings.Split(c.locations, ",")), c.name)
	}
}

func TestSharedNodes(t *testing.T) {
	hosts := [][]int{{0, 3}, {1}, {2}}
	assert.Nil(t, sharedNodes(nil, hosts))
	for _, c := range []struct {
		name, locations string
		want            Uplink
	}{
		{"unknown", ",,,", nil},
		{"a node for each host", "node=a,node=b,node=c,node=a", nil},
		{"one node", "node=a,node=a,node=a,node=a", nil},
		{"no node names", "rack=1,rack=1,rack=2,rack=1", nil},
		{"empty node names", "node=,node=,node=b,node=", nil},
		{"pods", "zone=z/node=a,zone=z/node=b,zone=z/node=a,zone=z/node=a", Uplink{0, 1, 0, 0}},
		{"unnamed levels", "r1/a,r1/b,r1/a,r1/a", Uplink{0, 1, 0, 0}},
		{"node named like a host", ",0,0,", Uplink{0, 1, 1, 0}},
		{"partly unknown", ",node=b,node=b,", Uplink{0, 1, 1, 0}},
	} {
		assert.Equal(t, c.want, sharedNodes(strings.Split(c.locations, ","), hosts), c.name)
	}
}
