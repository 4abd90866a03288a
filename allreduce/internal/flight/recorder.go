// Package flight implements the flight recorder of a group. A flight record combines the group's log of recent
// operations with the current state of the process. The recorder sends it in reply to "ringo status", and
// writes it to a file, called a dump, when the group is aborted. On request it also writes a trace, which is a
// record with a much longer history.
package flight

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/observe"
)

// Config describes the group of a Recorder.
type Config struct {
	Group      observe.Group
	DumpNames  *DumpNames
	Generation *membership.Generation
	Health     *health.Monitor
	Ping       func(ctx context.Context, rank int) error // see membership.Generation.Ping
	Log        *record.Log
	Ledger     *record.Ledger
	Observer   observe.Observer // may be nil
	// Pending returns the incomplete sends and receives.
	Pending func() []observe.Operation
	// Conns returns the value of observe.Record.Conns.
	Conns func() int
	// DumpDir is the directory for the record that is written when the group is aborted. TraceDir is the directory
	// for a full trace, which is written when the group is closed, and when this or any related group is aborted;
	// see health.Related. If a directory is "", those files are not written.
	DumpDir, TraceDir string
	Logger            *slog.Logger
}

// A Recorder opens and closes the log of a group, and makes records of it. It is safe for concurrent use.
type Recorder struct {
	cfg     Config
	stop    context.CancelFunc // ends serving
	serving sync.WaitGroup     // the goroutine that answers "ringo status"

	traceFile   traceFile
	abortSample func() *observe.Sample // takes one sample for both the dump and the trace
}

// Start starts a zero Recorder. The caller must call Close.
func (r *Recorder) Start(cfg Config) {
	if cfg.TraceDir != "" {
		cfg.Observer = observe.Multi(cfg.Observer, &r.traceFile)
	}
	r.cfg = cfg
	r.abortSample = sync.OnceValue(takeSample)
	cfg.Log.Open(cfg.Group, cfg.Ledger, cfg.Observer)

	ctx, stop := context.WithCancel(context.Background())
	r.stop = stop
	r.serving.Go(func() { cfg.Generation.ServeInspections(ctx, r.inspect) })
	cfg.Health.OnRelatedAbort(r.saveTrace)
	cfg.Health.OnAbort(r.aborted) // last, because it calls r.aborted at once if the group has already failed
}

// Close ends the event stream. The monitor must be closed, and no operation may be running.
func (r *Recorder) Close() error {
	r.stop()
	r.serving.Wait()
	r.cfg.Log.Close()
	return r.writeTrace()
}

// Record returns the current state and the latest operations and messages, at most limit of each.
func (r *Recorder) Record(limit int) *observe.Record {
	pending := r.cfg.Pending() // first, because it brings the log up to date
	record := r.cfg.Log.Record(limit, r.cfg.Health.DescribeCall)
	record.Running = append(record.Running, pending[:min(len(pending), limit)]...)
	if peer := r.awaitedPeer(record); peer >= 0 {
		record.Wait = &observe.Wait{Peer: peer}
	}

	if failure, ok := errors.AsType[*errs.RankError](r.cfg.Health.Failure()); ok {
		record.Abort = &observe.Abort{Rank: failure.Rank, Error: failure.Error()}
	}
	if cpu, ok := hostinfo.PinnedCPU(); ok {
		record.PinnedCPU = &cpu
	}

	record.Conns = r.cfg.Conns()
	record.CPUWait = hostinfo.CPUWait()
	record.Time = observe.Now() // last, so that no time in the record is later
	record.Uptime = time.Since(processStart)
	return record
}

// awaitedPeer returns the rank that the blocking operations in record are waiting for, or -1.
func (r *Recorder) awaitedPeer(record *observe.Record) int {
	blocking := record.Blocking()
	if len(blocking) == 0 {
		return -1
	}

	o := &blocking[0]
	switch {
	case o.Name == observe.Close:
		return r.cfg.Health.ClosingFor()
	case o.Control: // waits for the store
		return -1
	case o.IsP2P():
		return o.Peer
	}
	return r.cfg.Log.CollectivePeer()
}
