package job_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// TestBusiestBoundsLateReceiver lets every rank run ahead by the same budget of Busiest. A rank that posts no
// receive must then find at most twice that budget in its connections, however many ranks send to it.
func TestBusiestBoundsLateReceiver(t *testing.T) {
	const hosts, localSize = 16, 2
	shape := schedule.Shape{Ranks: hosts * localSize, Root: 3, Shared: true}
	for host := range hosts {
		shape.Hosts = append(shape.Hosts, []int{localSize * host, localSize*host + 1})
	}

	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			sched, err := schedule.Lookup(c, name, shape)
			if err != nil || sched.Direct() { // not for several hosts
				continue
			}

			bytes := bytesBetweenHosts(sched, localSize)
			budgets := make([]float64, sched.Ranks) // that wait at each rank
			for sender := range sched.Ranks {
				var traffic job.Traffic
				for peer := range sched.Ranks {
					traffic.Add(bytes[sender][peer], bytes[peer][sender])
				}
				p, err := program.Compile(sched, sender)
				require.NoError(t, err)

				for receiver, n := range bytes[sender] {
					budgets[receiver] += float64(n) / float64(max(traffic.Busiest(p), 1))
				}
			}
			assert.LessOrEqual(t, slices.Max(budgets), 2.0, "%s %v", name, c)
		}
	}
}

// bytesBetweenHosts returns the bytes that sched sends over the network, by sender and receiver.
func bytesBetweenHosts(sched *schedule.Schedule, localSize int) [][]int {
	layout := sched.Layout(4, 1<<20)
	bytes := make([][]int, sched.Ranks)
	for rank := range bytes {
		bytes[rank] = make([]int, sched.Ranks)
		for _, s := range sched.Steps(rank) {
			if s.Op != schedule.Send || s.Peer/localSize == rank/localSize {
				continue
			}
			for chunk := s.Lo; chunk < s.Hi; chunk++ {
				bytes[rank][s.Peer] += layout.Len(chunk)
			}
		}
	}
	return bytes
}
