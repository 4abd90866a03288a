package bench

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestGatherNetwork checks that counters from ranks on the same host are merged.
func TestGatherNetwork(t *testing.T) {
	counted := func(host string, n uint64) NetworkCounter {
		return NetworkCounter{Host: host, Device: "rxe0:1", Name: "seq", Meaning: "packets out of sequence", Count: n}
	}
	byRank := [][]NetworkCounter{{counted("a", 3)}, {counted("a", 5)}, {counted("b", 1)}, nil}

	newFakeWorld(len(byRank)).run(t, func(g Group) error {
		all, err := GatherNetwork(t.Context(), g, byRank[g.Rank()])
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

	outOfSequence := func(host string, n uint64) NetworkCounter {
		return NetworkCounter{Host: host, Device: "rxe0:1", Interface: "eth0", Name: "seq", Meaning: "packets out of sequence", Count: n}
	}
	table.Network([]NetworkCounter{
		outOfSequence("a", 2),
		{Host: "b", Device: "TCP", Name: "lost", Meaning: "retransmissions", Count: 1},
		outOfSequence("b", 9),
		outOfSequence("c", 1),
		outOfSequence("d", 1),
	})
	assert.Equal(t, `# Network error counters that increased during the run (system-wide):
#   packets out of sequence (seq): 9 on b rxe0:1 (eth0), 2 on a rxe0:1 (eth0), 1 on c rxe0:1 (eth0), and 1 more
#   retransmissions (lost): 1 on b TCP
`, out.String())
}
