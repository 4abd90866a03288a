package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// config returns the configuration for Join. Rank, WorldSize, Store and Token come from the caller
// or the environment.
func (o *options) config() allreduce.Config {
	tcpConfig := o.tcp
	if selflaunch.IsChild() && tcpConfig.Listen == "" && tcpConfig.Advertise == "" {
		tcpConfig.Listen = "127.0.0.1" // ranks launched by arbench are all local
	}
	return allreduce.Config{
		Drivers:        o.drivers(tcpConfig),
		ReductionOrder: o.reductionOrder,
		Tuning: allreduce.Tuning{
			Algorithm: o.algorithmSelection(), Profile: o.profile, SubChunk: o.subChunk, Depth: o.depth, Conns: o.conns,
			RegisterThreshold: o.registerThreshold,
			GPUPath:           o.gpuPath, CollectStats: o.bench.Stages,
		},
		JoinTimeout: o.joinTimeout, OpTimeout: o.timeout,
		DumpDir: cmp.Or(os.Getenv("RINGO_DUMP_DIR"), "none"), // arbench reports failures itself
	}
}

// drivers returns the drivers selected by -t, in order of preference.
func (o *options) drivers(tcpConfig tcp.Config) []transport.Driver {
	switch o.transport {
	case "shm":
		return []transport.Driver{shm.New(shm.Config{})}
	case "tcp":
		return []transport.Driver{tcp.New(tcpConfig)}
	case "verbs":
		return []transport.Driver{o.verbs(tcpConfig)}
	}
	return []transport.Driver{shm.New(shm.Config{}), o.verbs(tcpConfig), tcp.New(tcpConfig)}
}

// verbs returns the RDMA driver, which sets up its connections over TCP.
func (o *options) verbs(tcpConfig tcp.Config) *verbs.Driver {
	return verbs.New(verbs.Config{Control: tcp.New(tcpConfig), Devices: o.rdma})
}

// runRank joins the group, runs the benchmark and closes the group. Rank 0 writes all output.
func runRank(ctx context.Context, o *options, rank int, c allreduce.Config) error {
	if o.gpu.Enabled {
		d, err := o.gpu.Open(rank)
		if err != nil {
			return err
		}
		defer d.Close()
		local := *o
		local.bench.Device, local.gpuPCI = d, d.PCI()
		o, c.Device = &local, d
	}
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		if errors.Is(err, allreduce.ErrInvalid) {
			return cli.Usagef("%w", err)
		}
		return err
	}
	var out *outputs
	if rank == 0 { // open after Join, so that a failure reaches the other ranks
		if out, err = openOutputs(o); err != nil {
			return errors.Join(err, g.Close())
		}
		defer out.close()
	}
	err = measure(ctx, o, g, out, watchNetwork(g, c.Drivers))
	if closeErr := g.Close(); err == nil && closeErr != nil && ctx.Err() == nil {
		err = fmt.Errorf("close group: %w", closeErr)
	}
	return err
}

// measure runs the benchmark on g. out is nil except on rank 0.
func measure(ctx context.Context, o *options, g *allreduce.Group, out *outputs, n *networkMonitor) error {
	devices, err := bench.Devices(ctx, bench.FromGroup(g), o.describe(g))
	if err != nil {
		return err
	}
	if out == nil {
		wrong, err := o.measureCycles(ctx, g, nopReporter{}, func() {})
		n.deltas(ctx, err)
		if err == nil && wrong > 0 {
			err = fmt.Errorf("validation failed: %d wrong elements on this rank", wrong)
		}
		return err
	}
	c := newConsole(o, g, devices, out.table)
	wrong, err := o.measureCycles(ctx, g, c, c.endCycle)
	c.report.Network = append(c.report.Network, n.deltas(ctx, err)...)
	c.end(err)
	if writeErr := out.finish(c.report); err == nil {
		err = writeErr
	}
	if err == nil {
		err = errors.Join(c.table.Err(), o.checkResults(c.report, wrong))
	}
	return err
}

// measureCycles runs the benchmark o.cycles times, calling ended after each cycle, and returns the
// number of wrong elements. For an unbounded run, cancellation of ctx is not an error.
func (o *options) measureCycles(
	ctx context.Context, g *allreduce.Group, reporter bench.Reporter, ended func(),
) (wrong int64, err error) {
	for n := 1; ; n++ {
		more, err := bench.Run(ctx, bench.FromGroup(g), o.bench, reporter, slog.Default())
		wrong += more
		if err != nil && o.cycles == 0 && signaled(ctx) {
			return wrong, nil
		}
		if err != nil {
			return wrong, err
		}
		ended()
		if n == o.cycles {
			return wrong, nil
		}
	}
}

// signaled reports whether ctx is canceled within one second. Another rank may receive the signal
// first and abort the collective before it arrives here.
func signaled(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return true
	case <-time.After(time.Second):
		return false
	}
}

// checkResults returns an error if validation failed or the bandwidth is below --min-busbw.
func (o *options) checkResults(r *bench.Report, wrong int64) error {
	if n := max(wrong, r.OutOfBounds.Count); n > 0 {
		return fmt.Errorf("validation failed: %d wrong elements", n)
	}
	if o.minBusBW > 0 && !r.AverageBusBandwidth.Okay {
		return fmt.Errorf("bus bandwidth at the largest size is %v GB/s, below --min-busbw %g", r.LargestBusBW(), o.minBusBW)
	}
	return nil
}

// nopReporter is the bench.Reporter of all ranks except 0.
type nopReporter struct{}

func (nopReporter) Begin(bench.Operation) {}
func (nopReporter) Iteration(int)         {}
func (nopReporter) Row(bench.Result)      {}
