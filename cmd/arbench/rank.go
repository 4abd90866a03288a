package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// config is how a rank joins; Rank, Ranks, Store and Token are the caller's to
// set, or the environment's.
func (o *options) config() allreduce.Config {
	tcpConfig := o.tcp
	if os.Getenv(reportVariable) != "" && tcpConfig.Listen == "" && tcpConfig.Advertise == "" {
		tcpConfig.Listen = "127.0.0.1" // arbench's own ranks are all on this machine
	}
	return allreduce.Config{
		Drivers:   o.drivers(tcpConfig),
		Algorithm: o.algorithm, SubChunk: o.subChunk, Depth: o.depth, Conns: o.conns,
		Reproducible: o.reproducible, Profile: o.profile, RegisterThreshold: o.registerThreshold, GPUPath: o.gpuPath, CollectStats: o.bench.Stages,
		JoinTimeout: o.joinTimeout, OpTimeout: o.timeout,
	}
}

// drivers are those that -t names, best first.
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

// verbs is the driver of RDMA devices, which meet over TCP.
func (o *options) verbs(tcpConfig tcp.Config) *verbs.Driver {
	return verbs.New(verbs.Config{Control: tcp.New(tcpConfig), Devices: o.rdma, NearPCIDevice: o.gpuPCI})
}

// runRank is one rank from beginning to end. Rank 0 prints and writes files.
func runRank(ctx context.Context, o *options, rank int, c allreduce.Config) error {
	if o.gpu {
		d, err := o.openDevice(rank)
		if err != nil {
			return err
		}
		defer d.Close()
		local := *o
		local.bench.Device, local.gpuPCI = d, d.PCI()
		o = &local
		if o.transport != "inproc" { // whose ranks share theirs
			c.Drivers = o.config().Drivers
		}
	}
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		if errors.Is(err, allreduce.ErrInvalid) {
			return cli.Usagef("%w", err)
		}
		return err
	}
	var out *outputs
	if rank == 0 { // only now, so that the others hear of a path that cannot be written
		if out, err = openOutputs(o); err != nil {
			return errors.Join(err, g.Close())
		}
		defer out.close()
	}
	if i := g.Info(); o.timeline != "" && len(i.LocalRanks) == g.Size() && (o.algorithm == "auto" || o.algorithm == tuner.Direct) {
		err = cli.Usagef("--timeline shows messages, and these ranks share memory; add -t tcp")
	} else {
		err = measure(ctx, o, g, out, watchNetwork(g, c.Drivers))
	}
	if closeErr := g.Close(); err == nil && closeErr != nil && ctx.Err() == nil {
		err = fmt.Errorf("leave the group: %w", closeErr)
	}
	return err
}

// measure runs the benchmark on g; out is nil on all ranks but 0.
func measure(ctx context.Context, o *options, g *allreduce.Group, out *outputs, n *networkMonitor) error {
	devices, err := bench.Devices(ctx, bench.FromGroup(g), o.describe(g))
	if err != nil {
		return err
	}
	if out == nil {
		wrong, err := o.measureCycles(ctx, g, nopReporter{}, func() {})
		n.deltas(ctx, err)
		if err == nil && wrong > 0 {
			err = fmt.Errorf("%d elements of this rank's results are wrong", wrong)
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

// measureCycles measures all of it as often as o says, calls ended after each time, and returns
// how many elements were wrong. A run without an end ends well when a signal ends ctx.
func (o *options) measureCycles(ctx context.Context, g *allreduce.Group, w bench.Reporter, ended func()) (wrong int64, err error) {
	for n := 1; ; n++ {
		more, err := bench.Run(ctx, bench.FromGroup(g), o.bench, w, slog.Default())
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

// signaled reports whether a signal has ended ctx, or does so soon: the first rank that
// gets it ends the collective of all.
func signaled(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return true
	case <-time.After(time.Second):
		return false
	}
}

// checkResults fails a run whose results are wrong or too slow.
func (o *options) checkResults(r *bench.Report, wrong int64) error {
	if n := max(wrong, r.OutOfBounds.Count); n > 0 {
		return fmt.Errorf("%d elements of the results are wrong", n)
	}
	if o.minBusBW > 0 && !r.AverageBusBandwidth.Okay {
		return fmt.Errorf("the bus bandwidth at the largest size is %v GB/s, below the %g that --min-busbw asks for", r.LargestBusBW(), o.minBusBW)
	}
	return nil
}

// nopReporter is the Watcher of the ranks that print nothing.
type nopReporter struct{}

func (nopReporter) Begin(bench.Collective) {}
func (nopReporter) Iteration(int)          {}
func (nopReporter) Row(bench.Result)       {}
