package main

import (
	"context"
	"os"
	"sync"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// runGoroutines runs all ranks in this process over the inproc transport.
func runGoroutines(ctx context.Context, o *options) int {
	running, stop := context.WithCancel(ctx)
	defer stop()
	store := rendezvous.NewMemory()
	defer store.Close()
	network := inproc.Local{}
	j := jobResult{outcomes: make([]outcome, o.ranks), endless: o.cycles == 0,
		interrupted: func() bool { return ctx.Err() != nil }}
	var all sync.WaitGroup
	for rank := range o.ranks {
		all.Go(func() {
			c := o.config()
			client := store.Client()
			defer client.Close()
			c.Rank, c.WorldSize, c.Store = rank, o.ranks, client
			c.Drivers = []transport.Driver{network}
			err := runRank(running, o, rank, c)
			if err != nil {
				client.Crash() // ending its lease aborts the other ranks' collectives
			}
			if cli.StatusOf(err) == cli.Usage {
				stop() // this rank did not join, and the others would wait for it
			}
			j.outcomes[rank] = outcome{ranks.Outcome{Rank: rank, Status: cli.StatusOf(err)}, newRankReport(err)}
		})
	}
	all.Wait()
	j.print(os.Stderr)
	return j.status()
}
