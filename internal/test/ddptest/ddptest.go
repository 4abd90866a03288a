// Package ddptest runs the ranks of a training job as goroutines of a test.
package ddptest

import (
	"log/slog"
	"sync"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A Cluster is a set of ranks with a store that outlives each of them.
type Cluster struct {
	t     testing.TB
	store *rendezvous.Memory
	ranks sync.WaitGroup
}

// New returns a cluster without ranks.
func New(t testing.TB) *Cluster { return &Cluster{t: t, store: rendezvous.NewMemory()} }

// Start calls f on a new goroutine with the configuration of one rank, which reduces in rank order.
func (c *Cluster) Start(rank, size int, f func(allreduce.Config)) {
	c.ranks.Go(func() {
		client := c.store.Client()
		defer client.Close()
		f(allreduce.Config{
			Rank: rank, WorldSize: size, Store: client, ReductionOrder: allreduce.RankOrder,
			Logger: slog.New(slog.NewTextHandler(c.t.Output(), nil)),
		})
	})
}

// Wait waits for all ranks.
func (c *Cluster) Wait() { c.ranks.Wait() }

// Run starts size ranks and waits for all ranks.
func (c *Cluster) Run(size int, f func(allreduce.Config)) {
	for rank := range size {
		c.Start(rank, size, f)
	}
	c.Wait()
}
