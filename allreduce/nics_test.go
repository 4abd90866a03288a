package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

type namedGPU string

func (g namedGPU) String() string { return string(g) }

// assigningDriver names a rank's NIC after the arguments of AssignNIC, and records each assignment.
type assigningDriver struct {
	transport.Driver
	opened   atomic.Int32
	mu       sync.Mutex
	assigned []string
}

func (d *assigningDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	d.opened.Add(1)
	tr, err := d.Driver.Open(ctx, id)
	return assigningTransport{Transport: tr, driver: d, gpu: id.Device.String()}, err
}

type assigningTransport struct {
	transport.Transport
	driver *assigningDriver
	gpu    string
}

func (t assigningTransport) Affinity() extension.Affinity { return extension.Affinity{GPU: t.gpu} }

func (t assigningTransport) AssignNIC(local []extension.Affinity, self int) transport.NIC {
	t.driver.mu.Lock()
	defer t.driver.mu.Unlock()

	name := fmt.Sprintf("%s %d/%d", local[self].GPU, self, len(local))
	t.driver.assigned = append(t.driver.assigned, name)
	return transport.NIC{Name: name, Rate: 400}
}

// TestNICAssignment checks that all ranks learn each other's NICs, and that a rank keeps its NIC for
// Send and Recv, in subgroups and after Shrink.
func TestNICAssignment(t *testing.T) {
	leak.Check(t)
	var assigners [4]assigningDriver
	var want []transport.NIC
	configs := sameConfigs(len(assigners), allreduce.Config{})
	for rank := range configs {
		host, localRank := rank/2, rank%2
		assigners[rank].Driver = tcpDriver()
		configs[rank].Drivers = []transport.Driver{hostDriver{shmDriver(), host}, &assigners[rank]}
		configs[rank].Device = namedGPU(fmt.Sprint("gpu", rank))
		want = append(want, transport.NIC{Name: fmt.Sprintf("gpu%d %d/2", rank, localRank), Rate: 400})
	}

	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		assert.Equal(t, want, g.Info().NICs)

		peer := g.Rank() ^ 2 // has the same local rank on the other host
		assert.NoError(t, g.Do(ctx, exchangeRequest([]int{0}, []int{1}, peer)))

		// In its rail's subgroup, each rank is alone on its host. A new assignment would name its NIC 0/1.
		rail := g.LocalRank()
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

	// Each rank has opened a transport in Join, Split and Shrink, and also asked it for the NIC of an unbound
	// rank. It has opened another for Send and Recv, and one in each subgroup whose Close had to wait.
	const groups = 3
	for rank, nic := range want {
		opened := int(assigners[rank].opened.Load())
		assert.Greater(t, opened, groups)
		assert.LessOrEqual(t, opened, 2*groups)
		assert.Equal(t, slices.Repeat([]string{nic.Name}, opened+groups), assigners[rank].assigned)
	}
}

// numaDriver models a host on which every rank has a NIC, unless the ranks are bound to one NUMA node
// and so share a slow one.
type numaDriver struct {
	transport.Driver
	nodes []int
}

func (d numaDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return numaTransport{Transport: tr, nodes: d.nodes}, err
}

type numaTransport struct {
	transport.Transport
	nodes []int
}

func (t numaTransport) Affinity() extension.Affinity { return extension.Affinity{NUMA: t.nodes} }

func (t numaTransport) AssignNIC(local []extension.Affinity, self int) transport.NIC {
	if len(local[self].NUMA) == 1 {
		return transport.NIC{Name: "shared", Rate: 1}
	}
	return transport.NIC{Name: fmt.Sprint("own", self), Rate: 400}
}

func TestNUMABindingChangesNICsButNotPlans(t *testing.T) {
	x := make([]float32, 1<<18)
	explain := func(nodes ...int) (choice allreduce.Choice, nic string) {
		c := using(numaDriver{Driver: tcpDriver(), nodes: nodes})
		requireNoErrors(t, runOnHosts(t, []int{2, 2}, c, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 0 {
				var err error
				choice, err = g.Explain(allreduce.AllReduceRequest(x, x, reduce.Sum))
				assert.NoError(t, err)
				nic = g.Info().NICs[0].Name
			}
			return g.Barrier(ctx)
		}))
		return choice, nic
	}

	unbound, nic := explain(0, 1)
	assert.Equal(t, "own0", nic)
	bound, nic := explain(0)
	assert.Equal(t, "shared", nic)
	assert.Equal(t, unbound, bound)
}
