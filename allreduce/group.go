package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/bootstrap"
	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// A Group is a set of ranks that communicate with each other, like a communicator in MPI or NCCL.
//
// A Group is safe for concurrent use. Its collectives take effect in the order of the calls,
// which must be the same on all ranks. Sends, receives and the operations of other groups are
// independent of them.
//
// A group is in one of four states:
//
//	Join, Split, Sub, Shrink, Grow
//	     |
//	     v          a failure on any rank, or Abort
//	+----------+ -------------------------------------> +---------+
//	|  usable  |                                        | aborted |
//	+----------+ ------------+           +------------- +---------+
//	     |    Shrink or Grow |           | Shrink            |
//	     |                   v           v                   |
//	     |                 +---------------+                 |
//	     |                 |   replaced    |                 |
//	     |                 +---------------+                 |
//	     |                         | Close                   |
//	     |                         v                         |
//	     |      Close      +---------------+      Close      |
//	     +---------------> |    closed     | <---------------+
//	                       +---------------+
//
// Only a usable group runs operations, and no group becomes usable again. An aborted one still
// supports [Group.Agree], and [Group.Shrink] returns a new group to continue with. So does [Group.Recover],
// which is a Shrink that also excludes stuck ranks. The replaced group keeps its resources until it is closed.
//
// The first failed operation aborts the group on all ranks. Each rank returns a [*RankError] with the
// same cause, and later calls return that error wrapped in [ErrAborted]. [Group.Done] and [Group.Err] report a
// failure without a call.
type Group struct {
	// These fields are constant.
	cfg        *Config // as passed to Join, with defaults
	rank, size int
	conns      *bootstrap.Connections // the connections to the other ranks
	health     *health.Monitor        // conns.Health; holds the error that makes the group unusable
	lost       []Member               // see Lost
	p2p        *p2p.Engine            // runs sends and receives
	recorder   *flight.Recorder
	log        *record.Log
	ledger     *record.Ledger // cfg.ledger, which every call reads
	progress   *progress.Set  // cfg.progress
	hooks      testhook.Group // nil except under package allreducetest

	// These fields are safe for concurrent use.
	splits           atomic.Uint64           // number of calls of Split and Sub
	growRequest      atomic.Pointer[Request] // see takeGrowRequest
	queue            queue                   // orders the collectives
	planner          *planner.Planner
	buffers          *buffers.Manager
	mismatchReturned atomic.Bool   // see noteMismatch
	closing          atomic.Bool   // set by the first call of Close
	closed           chan struct{} // closed when that call returns

	// The transports and these fields belong to the driver of the queue or, while there is none, to the holder of its lock.
	short   shortCall // the script that runs alone
	recent  recentCalls
	barrier barrier
	wait    collectiveWait
}

// newGroup returns a group that owns conns. If a peer failed late in the bootstrap, conns is already
// aborted and may lack a runner. The group then serves only to report that error and to Shrink.
func newGroup(cfg *Config, conns *bootstrap.Connections) *Group {
	g := &Group{
		cfg:      cfg,
		ledger:   cfg.ledger,
		progress: cfg.progress,
		rank:     conns.Generation.Self,
		size:     len(conns.Generation.Members),
		conns:    conns,
		health:   conns.Health,
		log:      &conns.Health.Ops,
		recorder: new(flight.Recorder),
		closed:   make(chan struct{}),
	}
	g.wait.init(g.progress, conns.Host)
	g.queue.init(g)
	if conns.Runner != nil {
		conns.Runner.OnQueued(g.queue.beginMore)
		conns.Runner.SetWaiter(&g.wait)
		g.queue.hasRemoteRanks = conns.Runner.HasRemoteRanks()
	}

	query, hosts := conns.Topology()
	query.RankOrder = cfg.ReductionOrder == RankOrder
	planning := planner.Config{
		Rank:       g.rank,
		Query:      query,
		Profile:    &conns.Profile.Costs,
		Algorithms: cfg.algorithms,
		Hosts:      hosts,
		RingOrder:  conns.RingOrder,
		Protocols:  conns.Runner.Selector(),
		Check:      g.health.CheckFingerprint,
	}
	if cfg.preference != nil {
		planning.OnUnusable = g.warnOfUnusableAlgorithm
	}
	g.planner = planner.New(planning)
	g.barrier.request = barrierAllReduce(g.planner.HasScripts())

	memory := buffers.Config{
		Heap:      &heap,
		GPUDirect: cfg.Tuning.GPUPath == GPUDirectRDMA,
		Logger:    g.health.Logger(),
	}
	if conns.Runner != nil {
		memory.Transport = conns.Transport
		memory.Local = conns.Local
		memory.Unexport = conns.Runner.Unexport
	}
	g.buffers = buffers.NewManager(memory)
	messages := p2p.Config{
		Rank:        g.rank,
		Size:        g.size,
		Host:        conns.Host,
		PeerTimeout: cfg.PeerTimeout,
		Held:        membership.AnyHeld,
		Network:     conns,
		Health:      g.health,
		Log:         g.log,
		Heap:        &heap,
		Progress:    g.progress,
		Buffers:     g.buffers,
		Pinner:      conns.Pinner(),

		BandwidthDelay: conns.BandwidthDelay(),
	}
	if conns.Runner != nil {
		messages.Mappings = conns.Runner.MessageMappings()
	}
	g.p2p = p2p.New(messages)
	g.log.GuardMessages(g.p2p)
	g.health.WatchMessages(g.p2p)
	cfg.notifier.entered(conns.Generation)

	if rank := testhook.Installed(cfg.hookHolder); rank != nil {
		g.hooks = rank.Opened(g.describe(), g, g.health.Failure)
	}
	g.startRecorder()
	return g
}

// Name returns the name of the group in errors, logs, metrics and traces. It is the same on all ranks:
// Config.Name for a result of Join, or as described at [Group.Split]. Shrink and Grow keep it.
func (g *Group) Name() string { return g.conns.Name() }

// Rank returns the index of this rank in the group, from 0 to Size()-1.
func (g *Group) Rank() int { return g.rank }

// Size returns the number of ranks in the group.
func (g *Group) Size() int { return g.size }

// LocalRank returns the index of this rank among the group's ranks on this host, from 0 to
// LocalSize()-1. To select a GPU with it, call cuda.OpenForRank.
func (g *Group) LocalRank() int { return slices.Index(g.conns.HostRanks, g.rank) }

// LocalSize returns the number of the group's ranks on this host. Containers that cannot share memory
// count as separate hosts.
func (g *Group) LocalSize() int { return len(g.conns.HostRanks) }

// Info describes a group for logs and reports.
type Info struct {
	// Transport is the transport in use, such as "tcp", or "shm+verbs" for within and between hosts.
	Transport string
	// Reason explains why Transport was selected.
	Reason string
	// Network describes the interface between hosts, as in "eth0 10.0.0.5/24, 100 Gbit/s", if known.
	Network string
	// RoundTrip is the longest round-trip time between the hosts that Join has connected. With RDMA, it is
	// measured on the connections that set up RDMA, not on RDMA itself. LinkRate is the rate in Gbit/s of the
	// slowest host's network interface.
	//
	// Both are the same on all ranks, and a subgroup reports the values of its parent. They are 0 for a group that
	// uses only shared memory, and if they are unknown. For example, a virtual interface has no known rate.
	RoundTrip time.Duration
	LinkRate  float64
	// Encrypted reports whether TLS protects the data between hosts; see [Config.Token]. It is false for RDMA,
	// and for a group on one host.
	Encrypted bool
	// NICs holds the NIC of each rank if the transport is RDMA, and is nil otherwise.
	NICs []transport.NIC
	// ReductionOrder is the effective value of the field in [Config].
	ReductionOrder ReductionOrder
	// Host describes how the ranks on this machine share its CPUs, which determines how they wait.
	Host transport.Host
	// SubChunk and Depth are the effective values of the fields in [Tuning].
	SubChunk, Depth int
	// Conns is the largest number of connections on which this rank now sends to a peer. With TCP, it is 1 until
	// large messages have opened more, even if [Tuning.Conns] is set.
	Conns int
	// Hosts holds the host name of each rank.
	Hosts []string
	// Locations holds the location of each rank, such as "block=b1/rack=r7/node=n3", or "" if unknown.
	Locations []string
	// RingOrder is the order of the ranks around the ring, or nil for rank order.
	RingOrder []int
	// GPU describes this rank's latest collective on GPU buffers.
	GPU GPUInfo
	// GPUDirectError says why this rank's RDMA NICs cannot access the memory of [Config.Device], so that GPU data
	// passes through host memory. It is nil if that access was not tested, or if at least one of the rank's NICs
	// passed the test. If only some NICs failed, only the data on their connections passes through host memory.
	GPUDirectError *transport.GPUDirectError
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
	info := Info{
		Encrypted:      g.conns.RequestsEncryption() && g.conns.InterHostTransport() == tcp.Name,
		RoundTrip:      g.conns.Path.RoundTrip,
		LinkRate:       g.conns.Path.GbitPerS,
		NICs:           slices.Clone(g.conns.NICs),
		ReductionOrder: g.cfg.ReductionOrder,
		Host:           g.conns.Host,
		SubChunk:       g.conns.SubChunk,
		Depth:          g.conns.Depth,
		Conns:          g.conns.Conns(),
		Locations:      slices.Clone(g.conns.Locations),
		RingOrder:      slices.Clone(g.conns.RingOrder),
	}
	if e := g.conns.GPUDirectError; e != nil {
		info.GPUDirectError = new(*e)
	}
	info.Transport, info.Reason = g.conns.Transports()
	for _, member := range g.conns.Generation.Members {
		info.Hosts = append(info.Hosts, member.Host)
	}

	if describer, ok := g.conns.Transport.(extension.NetworkDescriber); ok {
		info.Network = describer.Network()
	}
	if g.conns.Runner != nil {
		info.GPU.PeerAccess, info.GPU.Path = g.conns.Runner.GPUInfo()
	}
	return info
}

// Done returns a channel that is closed when the group is aborted, replaced or closed on this rank. It reports
// a failed peer even while no operation is running. The channel is closed at most about Config.PeerTimeout
// after a peer has exited without Close, has frozen, or has lost its connections to both the store and the
// other ranks.
//
// Ringo does not watch idle data connections. If only the network for data fails, and the ranks still reach the
// store, the channel therefore stays open until an operation waits on a broken link.
//
// A peer that calls Close has not failed. The channel stays open until some operation needs that peer and
// aborts the group.
//
// While the store is unavailable, a rank cannot tell a peer that has closed the group from one that has
// crashed. A rank that has called Done or Err then pings its peers in turn, four in each tenth of PeerTimeout,
// and closes the channel if a peer has disappeared for either reason. That alone does not abort the group, so
// operations that do not need the missing peer can still complete.
func (g *Group) Done() <-chan struct{} { return g.health.Watch().Done() }

// Err returns nil until the channel of [Group.Done] is closed, and from then on always the same error. The
// error wraps a [*RankError] after a failure, and [ErrClosed] after Close. Err does not block, so it suits a
// health check.
func (g *Group) Err() error {
	if err := context.Cause(g.health.Watch()); err != nil {
		return g.noteResult(err)
	}
	return nil
}

// Abort aborts the group on all ranks, for use when this rank cannot continue. Running and later operations
// return an error that wraps [ErrAborted], includes the text of cause, and names this rank. The error never
// matches [ErrTimeout], even if cause does. Abort does not wait for the operations to return.
func (g *Group) Abort(cause error) {
	if cause == nil {
		cause = errors.New("no cause given")
	}
	if errors.Is(cause, ErrTimeout) {
		// The error names this rank. If it were a timeout, the other ranks would exclude this one as the straggler.
		cause = errors.New(cause.Error())
	}
	g.health.Publish(g.health.Blame(g.rank, fmt.Errorf("%w: %w", ErrAborted, cause)))

	// Without the store and the control channel, the peers can learn of the abort only from their connections.
	published := g.conns.Generation.State().Abort != nil
	if !published {
		g.conns.Disconnect()
	}
}
