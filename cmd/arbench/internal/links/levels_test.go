package links

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestNodeIsNoSlowerThanTheNetwork(t *testing.T) {
	levels := newLevels([]string{"node", "rack", "cluster"}, []sample{{us: 9, gbPerS: 1}, {us: 8, gbPerS: 2}, {us: 7, gbPerS: 30}})
	assert.Equal(t, []string{"node 7 µs 2 GB/s", "rack 8 µs 2 GB/s", "cluster 7 µs 30 GB/s"}, describe(levels))
}

// proberAt returns a prober without a group, with one host at each location.
func proberAt(locations ...string) *prober {
	p := &prober{}
	for _, location := range locations {
		p.hosts = append(p.hosts, host{location: location})
	}
	return p
}

func TestPairSiblings(t *testing.T) {
	// Block x has three racks, and block y has two. Racks a and e are larger than their partners.
	p := proberAt("x/a", "x/a", "y/d", "x/b", "x/c", "y/e", "y/e")

	racks := p.domainsAt(1)
	assert.Equal(t, pairing{3, idle, 5, 0, idle, 2, idle}, pairSiblings(racks, len(p.hosts)))
	blocks := p.domainsAt(2)
	assert.Equal(t, pairing{2, 5, 0, 6, idle, 1, 3}, pairSiblings(blocks, len(p.hosts)))
}

func TestUplinkCost(t *testing.T) {
	domains := proberAt("a", "a", "b", "b", "c", "d").domainsAt(1)
	slower := sample{us: 30, gb: 3, seconds: 2}
	faster := sample{us: 10, gb: 5, seconds: 1}

	// Racks a and b each send 8 GB until the slower pair has finished. The idle racks do not count.
	got := uplinkCost(domains, pairing{2, 3, 0, 1, idle, idle}, []sample{slower, faster, slower, faster, {}, {}})
	assert.Equal(t, sample{us: 20, gbPerS: 4}, got)
}
