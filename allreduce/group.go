package allreduce

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/bootstrap"
	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/transport"
)

// A Group is a set of ranks that communicate with each other, like a communicator in MPI or NCCL.
//
// A Group is safe for concurrent use. Its collectives run one at a time in the order of the calls,
// which must be the same on all ranks. Sends, receives and the operations of other groups are
// independent of them.
//
// The first failed operation aborts the group on all ranks. Each rank returns a [*RankError] with the
// same cause, and later calls return that error wrapped in [ErrAborted].
type Group struct {
	// Constant.
	cfg        *Config // as passed to Join, with defaults
	rank, size int
	mesh       *bootstrap.Mesh
	health     *health.Monitor // of mesh
	lost       []Member
	p2p        *p2p.Engine
	recorder   *flight.Recorder

	splits            atomic.Uint64 // number of calls of Split and Sub
	growRequest       atomic.Pointer[Request]
	queue             queue
	stats             statsCollector
	operatorGoroutine atomic.Uint64 // callerID of the goroutine that runs a user-defined operator, or 0

	// mu is held while an operation runs. It guards the transports and the fields below.
	mu         sync.Mutex
	closed     bool
	planner    *planner.Planner
	buffers    *buffers.Manager
	last       boundCall            // of the latest non-persistent collective
	barrier    *Persistent          // created on first use
	persistent map[*Persistent]bool // the open ones
}

func newGroup(cfg *Config, mesh *bootstrap.Mesh) *Group {
	g := &Group{
		cfg: cfg, rank: mesh.Generation.Self, size: len(mesh.Generation.Members), mesh: mesh, health: mesh.Health,
		persistent: map[*Persistent]bool{}, recorder: new(flight.Recorder),
	}
	g.queue.drain = g.drainQueue
	query, hosts := mesh.Topology()
	query.RankOrder = cfg.ReductionOrder == RankOrder
	g.planner = planner.New(planner.Config{
		Rank: g.rank, Query: query, Profile: &mesh.Profile.Costs, Algorithms: cfg.algorithms,
		Hosts: hosts, RingOrder: mesh.RingOrder, Check: g.health.CheckFingerprint,
	})
	memory := buffers.Config{Heap: &heap, GPUDirect: cfg.Tuning.GPUPath == GPUDirectRDMA, Logger: cfg.Logger}
	g.p2p = p2p.New(p2p.Config{Rank: g.rank, Size: g.size, Network: mesh, Health: g.health, Recorder: g.recorder, Buffers: memory})
	if mesh.Runner != nil { // otherwise the group is already aborted
		memory.Transport, memory.Local, memory.Unexport = mesh.Transport, mesh.Local, mesh.Runner.Unexport
		g.buffers = buffers.NewManager(memory)
	}
	g.startRecorder()
	return g
}

// Rank returns the index of this rank in the group, from 0 to Size()-1.
func (g *Group) Rank() int { return g.rank }

// Size returns the number of ranks in the group.
func (g *Group) Size() int { return g.size }

// LocalRank returns the index of this rank among the group's ranks on this host, from 0 to
// LocalSize()-1. It is typically used to select a GPU.
func (g *Group) LocalRank() int { return slices.Index(g.mesh.HostRanks, g.rank) }

// LocalSize returns the number of the group's ranks on this host. Containers that cannot share memory
// count as separate hosts.
func (g *Group) LocalSize() int { return len(g.mesh.HostRanks) }

// Info describes a group for logs and reports.
type Info struct {
	Version string
	// Transport is the transport in use, such as "tcp", or "shm+verbs" for within and between hosts.
	Transport string
	// Reason explains why Transport was selected.
	Reason string
	// Network describes the interface between hosts, as in "eth0 10.0.0.5/24, 100 Gbit/s", if known.
	Network string
	// NICs holds the NIC of each rank if the transport is RDMA, and is nil otherwise.
	NICs []transport.NIC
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
	// GPU describes this rank's latest collective on GPU buffers.
	GPU GPUInfo
}

// GPUInfo describes how a collective moved the data of its GPU buffers.
type GPUInfo struct {
	// PeerAccess reports whether the ranks of this host read each other's GPU memory.
	PeerAccess bool
	// Path is the name of the [GPUPath] taken, or "" if peer access moved all the data.
	Path string
}

// Info describes the group.
func (g *Group) Info() Info {
	t := &g.cfg.Tuning
	i := Info{
		Version:        Version,
		Algorithm:      t.Algorithm,
		ReductionOrder: g.cfg.ReductionOrder,
		Profile:        t.Profile.Name,
		SubChunk:       t.SubChunk,
		Depth:          g.mesh.Depth,
		Conns:          t.Conns,
		PoolLimit:      PoolLimit,
		NICs:           slices.Clone(g.mesh.NICs),
	}
	i.Transport, i.Reason = g.mesh.Transports()
	if n, ok := g.mesh.Transport.(interface{ Network() string }); ok {
		i.Network = n.Network()
	}
	if r := g.mesh.Runner; r != nil {
		i.GPU = GPUInfo(r.GPUInfo())
	}
	if g.mesh.Local != nil {
		i.LocalRanks = slices.Clone(g.mesh.Local.Ranks)
	}
	for _, m := range g.mesh.Generation.Members {
		i.Hosts = append(i.Hosts, m.Host)
	}
	i.Locations, i.RingOrder = slices.Clone(g.mesh.Locations), slices.Clone(g.mesh.RingOrder)
	return i
}

// Abort aborts the group on all ranks, for use when this rank cannot continue. Running and later
// operations return an error that wraps [ErrAborted] and includes the text of cause. Abort does not
// wait for them to return.
func (g *Group) Abort(cause error) {
	if cause == nil {
		cause = errors.New("no cause given")
	}
	g.health.Publish(g.health.Blame(g.rank, fmt.Errorf("%w: %w", ErrAborted, cause)))
	if g.mesh.Generation.State().Abort == nil { // without the store, peers learn of it from their connections
		g.mesh.Disconnect()
	}
}

// Close leaves the group and releases its goroutines, file descriptors and staging memory. Memory from
// [Alloc] stays valid. A second call returns [ErrClosed].
//
// Operations that this rank has completed still succeed on its peers; those that need it fail with
// [ErrPeerLeft]. If an operation is queued or running here, Close aborts the group on all ranks. An
// embedded store ends when its process closes its last group.
func (g *Group) Close() error {
	if g.inOperator() {
		return errInOperator
	}
	if e := g.health.Blame(g.rank, ErrClosed); e.Op != "" || g.queue.busy.Load() {
		g.health.Publish(e)
	} else {
		g.mesh.Interrupt(e) // in case an operation is about to start
	}
	g.mu.Lock()
	if g.closed {
		g.mu.Unlock()
		return ErrClosed
	}
	g.closed = true
	err := g.mesh.Close(g.releaseBuffers)
	g.mu.Unlock()
	g.queue.close()
	return errors.Join(err, g.recorder.Close())
}

func (g *Group) releaseBuffers() error {
	err := g.p2p.Close()
	g.last.binding.Release()
	for p := range g.persistent {
		err = errors.Join(err, p.release())
	}
	if g.buffers != nil {
		err = errors.Join(err, g.buffers.Close())
	}
	return err
}
