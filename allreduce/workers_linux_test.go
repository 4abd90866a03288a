package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// spareCPUDriver is encrypted TCP on a host that has the given number of spare CPUs for the rank.
type spareCPUDriver struct {
	transport.Driver
	spare int
}

func withSpareCPUs(spare int) allreduce.Config {
	// Connections from 127.0.0.1 to 127.0.0.2 count as leaving the host.
	c := using(spareCPUDriver{Driver: tcp.New(tcp.Config{Listen: "127.0.0.2"}), spare: spare})
	c.Token = []byte("a token that is long enough for the test")
	return c
}

func (d spareCPUDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	id.Loopback = false
	tr, err := d.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return spareCPUTransport{TCP: tr.(extension.TCP), spare: d.spare}, nil
}

type spareCPUTransport struct {
	extension.TCP
	spare int
}

func (t spareCPUTransport) SetHost(h transport.Host) {
	h.SpareCPUs = t.spare
	t.TCP.SetHost(h)
}

// hasWorkers reports whether a transport of this process has started a worker.
func hasWorkers() bool {
	return strings.Contains(leak.Stacks(), "stream.(*Transport).work(")
}

// assertWorkers checks whether a worker has been started. Its stack shows that only once it has run, and the caller
// may have completed the transfer before then.
func assertWorkers(t *testing.T, want bool, when string) {
	t.Helper()
	if want {
		assert.Eventually(t, hasWorkers, testenv.HangTimeout, time.Millisecond, "no worker %s", when)
	} else {
		assert.False(t, hasWorkers(), "a worker %s", when)
	}
}

// TestWorkersOfMessages checks that large messages in one direction come to use several connections, and workers for them.
func TestWorkersOfMessages(t *testing.T) {
	leak.Check(t)
	sent := make([]int32, 2_500_001)
	for i := range sent {
		sent[i] = int32(i)
	}

	configs := []allreduce.Config{withSpareCPUs(2), withSpareCPUs(3)}
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		received := make([]int32, len(sent))
		transfer := func(n int) error {
			if g.Rank() == 0 {
				return allreduce.Send(ctx, g, sent[:n], 1)
			}
			clear(received)
			err := allreduce.Recv(ctx, g, received[:n], 0)
			assert.True(t, slices.Equal(sent[:n], received[:n]), "wrong data")
			return err
		}

		if err := transfer(8 << 10); err != nil {
			return err
		}
		assertWorkers(t, false, "after a small message")
		if err := g.Barrier(ctx); err != nil {
			return err
		}

		for workers := []int32{0}; workers[0] == 0; {
			if err := transfer(len(sent)); err != nil {
				return err
			}
			if hasWorkers() {
				workers[0] = 1
			}
			if err := allreduce.AllReduce(ctx, g, workers, reduce.Max); err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestWorkers checks the workers of ranks with different numbers of spare CPUs, and that the bits of a sum
// depend neither on them nor on the connections.
func TestWorkers(t *testing.T) {
	testenv.Long(t)
	tests := []struct {
		spare   []int // by rank
		conns   int   // Tuning.Conns
		workers bool
	}{
		{spare: []int{0, 0, 0}},
		{spare: []int{0, 2, 3}, workers: true},
		{spare: []int{1, 1, 1}, conns: 4, workers: true},
	}

	var mu sync.Mutex
	var reference []float32
	for _, test := range tests {
		t.Run(fmt.Sprint(test.spare), func(t *testing.T) {
			leak.Check(t)
			var configs []allreduce.Config
			for _, spare := range test.spare {
				c := withSpareCPUs(spare)
				c.Tuning.Conns = test.conns
				configs = append(configs, c)
			}

			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				assert.Equal(t, 1, g.Info().Conns, "before a large call")
				data := make([]float32, 1_500_001)
				for i := range data {
					data[i] = 1 / float32(1+i%1000+g.Rank())
				}

				if err := allreduce.AllReduce(ctx, g, data[:8<<10], reduce.Sum); err != nil {
					return err
				}
				assertWorkers(t, false, "after a small call")
				if err := g.Barrier(ctx); err != nil {
					return err
				}

				if err := allreduce.AllReduce(ctx, g, data, reduce.Sum); err != nil {
					return err
				}
				assertWorkers(t, test.workers, "after a large call")

				mu.Lock()
				if reference == nil {
					reference = data
				}
				assert.True(t, slices.Equal(reference, data), "the sums differ")
				mu.Unlock()
				return g.Barrier(ctx) // Close ends the workers
			}))
		})
	}
}
