package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// A Group is a set of ranks that communicate with each other, like a communicator in MPI or NCCL.
//
// A Group is safe for concurrent use. Its operations run one at a time in the order of the calls,
// which must be the same on all ranks. Operations of different groups are independent.
//
// The first failed operation aborts the group on all ranks. Each rank returns a [*RankError] with the
// same cause, and later calls return that error wrapped in [ErrAborted].
type Group struct {
	// Set during bootstrap and constant afterward.
	cfg          Config
	requestedCfg Config // cfg without the values that depend on the members; inherited by subgroups
	id           uint64 // unique, and the same on all ranks
	world        *membership.World
	members      []member
	links        connectivity
	locations    []string              // by rank; see Info.Locations
	hostRanks    []int                 // the ranks on this host
	tr           transport.Transport   // carries messages
	sharedTr     transport.Transport   // provides shared memory, if that is not tr
	local        *intranode.LocalGroup // ranks that share memory with this one, or nil
	listener     transport.Listener    // of tr
	pool         *mem.Pool
	runner       atomic.Pointer[pipeline.Runner] // nil during bootstrap

	// Failure detection.
	ctx      context.Context // canceled by Close
	cancel   context.CancelFunc
	watchers sync.WaitGroup
	cause    atomic.Pointer[error] // the first error
	aborted  chan struct{}         // closed by setError
	progress progress
	queries  statusQueries
	watchdog watchdog

	// Creation of other groups.
	joinRequests struct {
		sync.Mutex
		waiting []joinRequest
	}
	splits, grows uint64 // number of calls

	queue             queue
	operatorGoroutine atomic.Uint64 // the goroutine that runs a user-defined operator, or 0

	// mu is held while an operation runs. It guards the transports and the fields below.
	mu          sync.Mutex
	closed      bool
	planner     *planner.Planner
	buffers     *buffers.Manager
	last        boundPlan                         // of the latest non-persistent collective
	barrier     *Persistent                       // created on first use
	persistent  map[*Persistent]bool              // the open ones
	accepted    map[transport.Peer]transport.Conn // connections for operations not yet started here
	probeRegion transport.MemoryRegion            // test messages on new connections
	p2pSeq      map[[2]int]uint64                 // messages so far, by sender and receiver
}

// Rank returns the index of this rank in the group, from 0 to Size()-1.
func (g *Group) Rank() int { return g.cfg.Rank }

// Size returns the number of ranks in the group.
func (g *Group) Size() int { return g.cfg.WorldSize }

// LocalRank returns the index of this rank among the group's ranks on this host, from 0 to
// LocalSize()-1. It is typically used to select a GPU.
func (g *Group) LocalRank() int { return slices.Index(g.hostRanks, g.cfg.Rank) }

// LocalSize returns the number of the group's ranks on this host. Containers that cannot share memory
// count as separate hosts.
func (g *Group) LocalSize() int { return len(g.hostRanks) }

// Info describes a group for logs and reports.
type Info struct {
	Version string
	// Transport is the transport in use, such as "tcp", or "shm+verbs" for within and between hosts.
	Transport string
	// Reason explains why Transport was selected.
	Reason string
	// Network describes the interface between hosts, as in "eth0 10.0.0.5/24, 100 Gbit/s", if known.
	Network string
	// Algorithm is the configured value. [Group.Explain] returns the algorithm of a specific call.
	Algorithm      string
	ReductionOrder ReductionOrder
	// LocalRanks lists the ranks that share memory with this one, including itself.
	LocalRanks []int
	// Profile is the name of the cost model.
	Profile string
	// SubChunk, Depth and Conns are the effective values of the fields in [Tuning].
	SubChunk, Depth, Conns int
	// Hosts holds the host name of each rank.
	Hosts []string
	// Locations holds the location of each rank, such as "block=b1/rack=r7/node=n3", or "" if unknown.
	Locations []string
	// RingOrder is the order of the ranks around the ring, or nil for rank order.
	RingOrder []int
	// PoolLimit is the size limit of the staging pool in bytes.
	PoolLimit int
}

// Info describes the group.
func (g *Group) Info() Info {
	t := &g.cfg.Tuning
	i := Info{
		Version:        Version,
		Transport:      g.links.name(),
		Reason:         g.links.reason,
		Algorithm:      t.Algorithm,
		ReductionOrder: g.cfg.ReductionOrder,
		Profile:        t.Profile.Name,
		SubChunk:       t.SubChunk,
		Depth:          t.Depth,
		Conns:          t.Conns,
		PoolLimit:      PoolLimit,
	}
	if n, ok := g.tr.(interface{ Network() string }); ok {
		i.Network = n.Network()
	}
	if g.local != nil {
		i.LocalRanks = slices.Clone(g.local.Ranks)
	}
	for _, m := range g.members {
		i.Hosts = append(i.Hosts, m.Host)
	}
	i.Locations, i.RingOrder = slices.Clone(g.locations), slices.Clone(g.cfg.Tuning.RingOrder)
	return i
}

// Stats holds the time that a rank's messages spent in each pipeline stage.
type Stats = trace.Stats

// A Span is the time that one sub-chunk spent in one [Stage].
type Span = trace.Span

// A Stage is a step in the processing of a sub-chunk, such as registration or sending.
type Stage = trace.Stage

// Stats returns the measurements collected since the previous call. They are empty unless
// Tuning.CollectStats is set. Stats waits for a running operation.
func (g *Group) Stats() Stats {
	if g.lock() != nil { // called from a user-defined operator
		return Stats{}
	}
	defer g.mu.Unlock()
	if r := g.runner.Load(); r != nil {
		return r.TakeStats()
	}
	return Stats{}
}

// err returns the error for new calls if the group is aborted or closed, and nil otherwise.
func (g *Group) err() error {
	if p := g.cause.Load(); p != nil {
		return &abortedError{*p}
	}
	return nil
}

// Abort aborts the group on all ranks, for use when this rank cannot continue. Running and later
// operations return an error that wraps [ErrAborted] and includes the text of cause. Abort does not
// wait for them to return.
func (g *Group) Abort(cause error) {
	if cause == nil {
		cause = errors.New("no cause given")
	}
	g.publishError(g.rankError(g.cfg.Rank, "", fmt.Errorf("%w: %w", ErrAborted, cause)))
}

// Close releases the group's goroutines, file descriptors and staging memory. Memory from [Alloc]
// stays valid. If an operation is queued or running on this rank, Close aborts the group on all
// ranks. A second call returns [ErrClosed].
//
// The rank that serves the rendezvous store, or removes its files, waits up to 2 seconds for the
// other ranks to disconnect when it closes its last group.
func (g *Group) Close() error {
	if g.inOperator() {
		return errInOperator
	}
	if name, _ := g.progress.operation(); name != "" || g.queue.busy.Load() {
		g.publishError(g.rankError(g.cfg.Rank, "", ErrClosed))
	} else if r := g.runner.Load(); r != nil {
		r.Abort(g.rankError(g.cfg.Rank, "", ErrClosed)) // in case an operation is about to start
	}
	g.mu.Lock()
	if g.closed {
		g.mu.Unlock()
		return ErrClosed
	}
	g.closed = true
	closed := error(ErrClosed)
	g.cause.CompareAndSwap(nil, &closed)
	err := g.release()
	g.mu.Unlock()
	g.queue.close()
	return err
}

// closeTransports closes all connections, which unblocks the ranks that are waiting on them.
func (g *Group) closeTransports() {
	for _, tr := range []transport.Transport{g.sharedTr, g.tr} {
		if tr != nil {
			tr.Close()
		}
	}
}

// release frees all resources of the group.
func (g *Group) release() error {
	g.world.Unsubscribe(eventListener{g})
	g.cancel()
	g.watchdog.stop()
	g.closeTransports() // harmless if an abort has already closed them
	var errs []error
	if r := g.runner.Load(); r != nil {
		r.Drain()
		errs = append(errs, r.Close(), g.closeProbeRegion())
	}
	g.last.binding.Release()
	for p := range g.persistent {
		errs = append(errs, p.release())
	}
	if g.buffers != nil {
		errs = append(errs, g.buffers.Close())
	}
	if g.local != nil {
		errs = append(errs, g.local.SharedMemory.Unmap())
	}
	g.watchers.Wait()
	errs = append(errs, g.pool.Close(), g.world.Release())
	return errors.Join(errs...)
}
