package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/control/env"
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

	config := allreduce.Config{
		Drivers:        o.drivers(tcpConfig),
		ReductionOrder: o.reductionOrder,
		Tuning: allreduce.Tuning{
			Algorithm:         o.algorithmSelection(),
			Profile:           o.profile,
			SubChunk:          o.subChunk,
			Depth:             o.depth,
			Conns:             o.conns,
			RegisterThreshold: o.registerThreshold,
			GPUPath:           o.gpuPath,
		},
		JoinTimeout: o.joinTimeout,
		OpTimeout:   o.timeout,
		DumpDir:     cmp.Or(env.Get("RINGO_DUMP_DIR"), "none"), // arbench reports failures itself
	}
	if o.bench.Stages != nil {
		config.Observer = o.bench.Stages
	}
	return config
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
func runRank(ctx context.Context, o *options, config allreduce.Config, openGPU func() (cuda.Device, error)) error {
	if o.gpu.Enabled {
		gpu, err := openGPU()
		if err != nil {
			return err
		}
		defer gpu.Close()

		own := *o // with -t inproc, all ranks share o
		own.bench.Device = gpu
		own.gpuPCI = gpu.PCI()
		o = &own
		config.Device = gpu
	}

	g, err := allreduce.Join(ctx, config)
	if errors.Is(err, allreduce.ErrInvalid) {
		return cli.Usagef("%w", err)
	}
	if err != nil {
		return err
	}

	var out *outputs
	if g.Rank() == 0 { // open after Join, so that a failure reaches the other ranks
		out, err = openOutputs(o)
		if err != nil {
			closeErr := g.Close()
			return errors.Join(err, closeErr)
		}
		defer out.close()
	}

	monitor := watchNetwork(g, o.rdma)
	err = measure(ctx, o, g, out, monitor)
	closeErr := g.Close()
	if failure := cmp.Or(err, closeErr); errors.Is(failure, allreduce.ErrMismatch) {
		return fmt.Errorf("%w; pass the same flags to all ranks, including those for output files", failure)
	}
	if err != nil {
		return err
	}
	interrupted := ctx.Err() != nil
	if closeErr != nil && !interrupted {
		return fmt.Errorf("close group: %w", closeErr)
	}
	return nil
}

// measure runs the benchmark on g. out is nil except on rank 0.
func measure(ctx context.Context, o *options, g *allreduce.Group, out *outputs, monitor *networkMonitor) error {
	devices, err := bench.Devices(ctx, bench.FromGroup(g), o.describe(g))
	if err != nil {
		return err
	}
	if out == nil {
		return measureSilently(ctx, o, g, monitor)
	}

	c := newConsole(o, g, devices, out.table)
	wrong, runErr := o.measureCycles(ctx, g, c, c.endCycle)
	network := monitor.deltas(ctx, runErr)
	c.report.Network = append(c.report.Network, network...)
	c.end(runErr)

	// A failed run also gets a report, which holds the error and the rows measured so far.
	writeErr := out.finish(c.report)
	if runErr != nil {
		return runErr
	}
	if writeErr != nil {
		return writeErr
	}
	return errors.Join(c.table.Err(), o.checkResults(c.report, wrong))
}

// measureSilently runs the benchmark on a rank other than 0.
func measureSilently(ctx context.Context, o *options, g *allreduce.Group, monitor *networkMonitor) error {
	wrong, err := o.measureCycles(ctx, g, nopReporter{}, func() {})
	monitor.deltas(ctx, err) // contributes the local counters to rank 0's report
	if err != nil {
		return err
	}
	if wrong > 0 {
		return fmt.Errorf("validation failed: %d wrong elements on this rank", wrong)
	}
	return nil
}

// measureCycles runs the benchmark o.cycles times, calling endCycle after each cycle, and returns the
// number of wrong elements. For an unbounded run, cancellation of ctx is not an error.
func (o *options) measureCycles(ctx context.Context, g *allreduce.Group, reporter bench.Reporter, endCycle func()) (int64, error) {
	unbounded := o.cycles == 0
	var total int64
	for cycle := 0; unbounded || cycle < o.cycles; cycle++ {
		wrong, err := bench.Run(ctx, bench.FromGroup(g), o.bench, reporter, slog.Default())
		total += wrong
		if err != nil {
			if unbounded && signaled(ctx) {
				return total, nil
			}
			return total, cmp.Or(context.Cause(ctx), err) // after a signal, err only says which call was running
		}
		endCycle()
	}
	return total, nil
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

// checkResults returns an error if validation failed or the bandwidth is below --min-busbw. wrong is
// the number of wrong elements on this rank. It must follow console.end, which judges the bandwidth.
func (o *options) checkResults(r *bench.Report, wrong int64) error {
	// The report's count includes this rank, but it was summed by the library under test and could be
	// wrong itself.
	if n := max(wrong, r.OutOfBounds.Count); n > 0 {
		return fmt.Errorf("validation failed: %d wrong elements", n)
	}
	if o.minBusBW > 0 && !r.AverageBusBandwidth.Okay {
		measured := float64(r.LargestBusBW())
		return fmt.Errorf("bus bandwidth at the largest size is %.4g GB/s, below --min-busbw %g", measured, o.minBusBW)
	}
	return nil
}

// nopReporter is the bench.Reporter of all ranks except 0.
type nopReporter struct{}

func (nopReporter) Begin(bench.Operation) {}
func (nopReporter) Iteration(int)         {}
func (nopReporter) Row(bench.Result)      {}
