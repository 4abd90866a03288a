package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/transport"
)

// Group is this rank's membership in a group of ranks. Its methods may be called
// from any goroutine; collectives run one after the other, in the order of the
// calls, which must be the same on all ranks.
//
// The first error of a collective ends the group on all ranks: each returns a
// *RankError with the same cause, and later calls return it wrapped in
// ErrAborted. Invalid arguments (ErrInvalid) end nothing.
type Group struct {
	charter
	life
	queue             queue
	operatorGoroutine atomic.Uint64 // the goroutine whose running collective calls an operator of the user's, or 0
	progress          progress
	currentCall       atomic.Pointer[wire.Fingerprint] // the collective that runs, or ran last, for ranks that ask
	runner            atomic.Pointer[pipeline.Runner]  // nil until the group is made

	// mu is held by the goroutine that runs a collective or registers memory:
	// it owns what follows.
	mu sync.Mutex
	lines
	planner
	holdings
}

// charter is what the ranks have agreed on when they founded the group. It does not change, but for the layout until they are connected.
type charter struct {
	cfg          Config
	requestedCfg Config // c, before the library chose what was left to it
	id           uint64 // the same on all ranks, and on no other group
	world        *membership.World
	members      []member
	links        connectivity
	profile      *tuner.Profile
	locations    []string            // where each rank runs, as in Info
	nodes        placement.Placement // the same in the profile's topology, or nil
	born         time.Time
}

// life is how a group ends, and what watches over it until then.
type life struct {
	ctx      context.Context // ends with the group
	cancel   context.CancelFunc
	watchers sync.WaitGroup
	cause    atomic.Pointer[error]
	aborted  chan struct{} // closed by adopt when cause is set
	closed   bool          // the turn's
	queries  statusQueries
	watchdog watchdog
	// joinRequests are processes that wait to be let in.
	joinRequests struct {
		sync.Mutex
		waiting []joinRequest
	}
	splits, grows uint64 // calls of Split and Grow
}

// lines are the ways to the other ranks.
type lines struct {
	tr          transport.Transport               // of messages
	sharedTr    transport.Transport               // on which ranks share memory, when that is another
	local       *intranode.LocalGroup             // with whom this rank shares memory, or nil
	listener    transport.Listener                // of tr
	accepted    map[transport.Peer]transport.Conn // from ranks that are ahead
	probeRegion transport.MemoryRegion            // the first messages on connections that are being opened
	p2pSeq      map[[2]int]uint64                 // transfers from a rank to another, of which this is one
}

// planner knows what to do for a request.
type planner struct {
	programs map[programKey]*programs
	picks    map[question]*pick
	recent   recent
	preparations
}

// holdings is the memory that the group has or knows.
type holdings struct {
	pool       *mem.Pool
	word       *mem.Slot   // one byte, of barriers
	barrier    *Persistent // nil: there was none yet
	registered []*known
	slabs      []*slab
	buffers    map[uintptr]*Buffer     // by address
	loose      [2]staging.Unregistered // the running collective's source and result, if they are not registered
	regulars   regulars
	repeated   []*Persistent // that are open
	sharesAll  bool          // registered memory is memory that others can address
	pins       bool          // registering memory takes time, and there may be too much of it
}

// Rank is this rank, from 0 to Size-1.
func (g *Group) Rank() int { return g.cfg.Rank }

// Size is the world size.
func (g *Group) Size() int { return g.cfg.WorldSize }

// Info describes a group, for logs and reports.
type Info struct {
	Version   string
	Transport string // in use: "tcp", or "shm+tcp" for within and between hosts
	Reason    string // why it was picked
	// Network is what messages take between hosts, and how fast that claims to be, as in "eth0 10.0.0.5/24,
	// 100 Gbit/s". Empty where the transport does not say.
	Network   string
	Algorithm string // as configured: "auto" or a name
	// Reproducible says whether every element is summed in rank order.
	Reproducible bool
	// LocalRanks is the ranks that share memory with this one, itself included.
	LocalRanks []int
	Profile    string // the cost model's name
	SubChunk   int    // bytes
	Depth      int
	Conns      int
	Hosts      []string // by rank
	// Locations is where each rank runs in the cluster, as in "block=b1/rack=r7/node=n3", or "" if nothing says it; see
	// docs/PLACEMENT.md. Order is the order of the ranks around a ring that follows from it.
	Locations []string
	RingOrder []int
	PoolLimit int // most bytes beyond the caller's buffers
}

// Info describes the group.
func (g *Group) Info() Info {
	i := Info{Version: Version, Transport: g.links.name(), Reason: g.links.reason, Algorithm: g.cfg.Algorithm, Reproducible: g.cfg.Reproducible != Off,
		Profile: g.profile.Name, SubChunk: g.cfg.SubChunk, Depth: g.cfg.Depth, Conns: g.cfg.Conns, PoolLimit: PoolLimit}
	if n, ok := g.tr.(interface{ Network() string }); ok {
		i.Network = n.Network()
	}
	if g.local != nil {
		i.LocalRanks = slices.Clone(g.local.Ranks)
	}
	for _, m := range g.members {
		i.Hosts = append(i.Hosts, m.Host)
	}
	i.Locations, i.RingOrder = slices.Clone(g.locations), slices.Clone(g.cfg.RingOrder)
	return i
}

// Stats says how the messages of a rank spent their time.
type Stats = trace.Stats

// Span is a sub-chunk in a Stage.
type Span = trace.Span

// Stage is something that happens to a sub-chunk, such as being registered or sent.
type Stage = trace.Stage

// Stats returns what was measured since the last call, if Config.Stages is set. It waits
// for a running collective.
func (g *Group) Stats() Stats {
	if g.lock() != nil { // an operator asks
		return Stats{}
	}
	defer g.mu.Unlock()
	if r := g.runner.Load(); r != nil {
		return r.TakeStats()
	}
	return Stats{}
}

// err is the error of a group that ended, or nil.
func (g *Group) err() error {
	if p := g.cause.Load(); p != nil {
		return &abortedError{*p}
	}
	return nil
}

// Abort ends the group on all ranks: their running and later collectives return
// cause. It does not wait for them. Use it when this rank cannot go on.
func (g *Group) Abort(cause error) {
	if cause == nil {
		cause = errors.New("no cause given")
	}
	g.publishError(g.rankError(g.cfg.Rank, "", fmt.Errorf("%w: %w", ErrAborted, cause)))
}

// Close leaves the group. A collective that is still running fails on all
// ranks; end collectives on all ranks first. After Close no goroutine, descriptor
// or memory of the group is left. The rank that serves the Store, or removes its files, gives the
// others 2 s to close theirs.
func (g *Group) Close() error {
	if g.inOperator() {
		return errInOperator
	}
	if name, _ := g.progress.operation(); name != "" {
		g.publishError(g.rankError(g.cfg.Rank, "", ErrClosed))
	} else if r := g.runner.Load(); r != nil {
		r.Abort(g.rankError(g.cfg.Rank, "", ErrClosed)) // for one that is about to begin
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

// closeTransports ends all connections, and everybody's waiting on them.
func (g *Group) closeTransports() {
	for _, tr := range []transport.Transport{g.sharedTr, g.tr} {
		if tr != nil {
			tr.Close()
		}
	}
}

// release gives back everything that the group holds.
func (g *Group) release() error {
	g.world.Unsubscribe(g)
	g.cancel()
	g.watchdog.stop()
	g.closeTransports() // once more, if an abort has closed them
	var errs []error
	if r := g.runner.Load(); r != nil {
		r.Drain()
		errs = append(errs, r.Close(), g.closeProbeRegion())
	}
	for _, r := range g.registered {
		errs = append(errs, r.region.Close())
	}
	for _, o := range g.repeated {
		errs = append(errs, o.temporary.close())
	}
	for _, b := range g.buffers {
		b.closed.Store(true)
	}
	for _, s := range g.slabs {
		errs = append(errs, s.close())
	}
	g.registered, g.buffers, g.slabs = nil, nil, nil
	if g.local != nil {
		errs = append(errs, g.local.SharedMemory.Unmap())
	}
	g.watchers.Wait()
	if g.word != nil {
		g.word.Release()
	}
	errs = append(errs, g.pool.Close(), g.world.Release())
	return errors.Join(errs...)
}
