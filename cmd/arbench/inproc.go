package main

import (
	"context"
	"sync"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// runGoroutines runs all ranks of job in this process over the inproc transport.
func runGoroutines(ctx context.Context, o *options, job selflaunch.Job) int {
	running, stop := context.WithCancel(ctx)
	defer stop()
	store := rdzv.NewMemory()
	defer store.Close()

	errs := make([]error, o.ranks)
	var all sync.WaitGroup
	for rank := range o.ranks {
		all.Go(func() {
			config := o.config()
			client := store.Client()
			defer client.Close()
			config.Rank = rank
			config.WorldSize = o.ranks
			config.Store = client
			config.Drivers = []transport.Driver{inproc.Local{}}

			openGPU := func() (cuda.Device, error) { return o.gpu.OpenInProcess(rank) }
			err := runRank(running, o, config, openGPU)
			if err != nil {
				client.Crash() // ending its lease aborts the other ranks' collectives
			}
			if cli.StatusOf(err) == cli.Usage {
				stop() // this rank did not join, and the others would wait for it
			}
			errs[rank] = err
		})
	}
	all.Wait()
	return job.Summarize(ctx, errs)
}
