package bench

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestGatherNetwork checks that counters from ranks on the same host are merged.
func TestGatherNetwork(t *testing.T) {
	counted := func(host string, n uint64) NetworkCounter {
		return NetworkCounter{Host: host, Device: "rxe0:1", Name: "seq", Meaning: "packets out of sequence", Count: n}
	}
	newFakeWorld(4).run(t, func(g Group) error {
		local := [][]NetworkCounter{{counted("a", 3)}, {counted("a", 5)}, {counted("b", 1)}, nil}[g.Rank()]
		all, err := GatherNetwork(context.Background(), g, local)
		if g.Rank() == 0 {
			assert.Equal(t, []NetworkCounter{counted("a", 5), counted("b", 1)}, all)
		} else {
			assert.Empty(t, all)
		}
		return err
	})
}

func TestNetworkSummary(t *testing.T) {
	var out strings.Builder
	table := NewTable(&out, 0)
	table.Network(nil)
	assert.Empty(t, out.String())

	table.Network([]NetworkCounter{
		{"a", "rxe0:1", "eth0", "seq", "packets out of sequence", 2},
		{"b", "TCP", "", "lost", "retransmissions", 1},
		{"b", "rxe0:1", "eth0", "seq", "packets out of sequence", 9},
		{"c", "rxe0:1", "eth0", "seq", "packets out of sequence", 1},
		{"d", "rxe0:1", "eth0", "seq", "packets out of sequence", 1},
	})
	assert.Equal(t, `# Network error counters that increased during the run (system-wide):
#   packets out of sequence (seq): 9 on b rxe0:1 (eth0), 2 on a rxe0:1 (eth0), 1 on c rxe0:1 (eth0), and 1 more
#   retransmissions (lost): 1 on b TCP
`, out.String())
}
