package allreduce_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/transport"
)

type namedGPU string

func (g namedGPU) String() string { return string(g) }

// assigningDriver names a rank's NIC after the arguments of AssignNIC, and records each assignment.
type assigningDriver struct {
	transport.Driver
	mu       sync.Mutex
	assigned []string
}

type assigningTransport struct {
	transport.Transport
	driver *assigningDriver
	gpu    string
}

func (d *assigningDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return assigningTransport{tr, d, id.Device.String()}, err
}

func (t assigningTransport) Affinity() transport.Affinity { return transport.Affinity{GPU: t.gpu} }

func (t assigningTransport) AssignNIC(local []transport.Affinity, self int) transport.NIC {
	t.driver.mu.Lock()
	defer t.driver.mu.Unlock()
	name := fmt.Sprintf("%s %d/%d", local[self].GPU, self, len(local))
	t.driver.assigned = append(t.driver.assigned, name)
	return transport.NIC{Name: name, Rate: 400}
}

// All ranks learn each other's NICs, and a rank keeps its NIC for Send and Recv, in subgroups and after
// Shrink.
func TestNICAssignment(t *testing.T) {
	leak.Check(t)
	var want []transport.NIC
	var assigners [4]assigningDriver
	configs := defaultsOnHosts(0, 0, 1, 1)
	for rank := range configs {
		assigners[rank].Driver = drivers()["tcp"]()
		configs[rank].Drivers = []transport.Driver{configs[rank].Drivers[1], &assigners[rank]}
		configs[rank].Device = namedGPU(fmt.Sprint("gpu", rank))
		want = append(want, transport.NIC{Name: fmt.Sprintf("gpu%d %d/2", rank, rank%2), Rate: 400})
	}
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		assert.Equal(t, want, g.Info().NICs)
		rail, peer := g.LocalRank(), g.Rank()^2
		assert.NoError(t, g.Do(ctx, allreduce.Batch(allreduce.SendRequest([]int{1}, peer), allreduce.RecvRequest([]int{0}, peer))))
		sub, err := g.Split(ctx, rail, 0)
		if err != nil {
			return err
		}
		defer sub.Close()
		next, err := sub.Shrink(ctx)
		if err != nil {
			return err
		}
		defer next.Close()
		assert.Equal(t, []transport.NIC{want[rail], want[rail+2]}, next.Info().NICs)
		return g.Barrier(ctx)
	}))
	for rank, nic := range want {
		assert.Equal(t, []string{nic.Name, nic.Name, nic.Name, nic.Name}, assigners[rank].assigned)
	}
}
