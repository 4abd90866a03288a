// Package bootstrap turns a store and a list of drivers into a connected group of ranks.
//
// A generation is one version of a group's membership: Join forms the first, and Shrink and Grow form the next.
// All generations of a group are its lineage. For each generation that package membership forms, this package
// exchanges addresses, selects the transports, maps shared memory and opens connections.
//
// Join, Connections.Change and Connections.Split obtain the generation (lineage.go). All its ranks then run these
// steps in Connections.establish. They have no connections yet, so they exchange what they know by all-gathers
// through the store, and each rank derives the same decisions from the result.
//
//	on each rank                                 all-gather through the store
//
//	exchangeMembers (bootstrap.go)
//	  open every transport and listen    ----->  settings, location, addresses, CPUs
//	  compare the settings               <-----
//	  select transports and ring order
//	  describe the host (host.go)
//	locate (locate.go), after a link failure
//	  test many links on each network    <---->  the broken ones, in several rounds
//	  give up networks, or else ranks
//	shareMemory (memory.go)
//	  map the local control segments     ----->  did it work? can the rank use CMA?
//	  or else fall back to messages      <-----
//	connect (fallback.go, trial.go)
//	  +-> assign the NICs (RDMA)         <---->  the NIC of each rank
//	  |   connect to the initial peers
//	  |   exchange a test message        ----->  did it work? (only if there is a fallback)
//	  +-- if not, try other NICs, and    <-----
//	      then the next transport
//	  describe the path (path.go)        <---->  round trips and link rate (only with a network)
//	  test GPUDirect (gpudirect.go)      <---->  the outcome (only with RDMA and GPUs)
//	  create the pipeline.Runner
//	confirm (after Shrink or Grow)       <---->  nothing
//
// CMA is cross-memory attach, with which a process reads the memory of another. The initial peers are the ranks
// to which a rank connects during the bootstrap; see initialPeers. A subgroup skips these connections and their
// test. All other connections open when an operation first needs them (connect.go, p2p.go).
package bootstrap

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// Config holds validated settings; see allreduce.Config.
type Config struct {
	health.Config
	Drivers []transport.Driver
	// BeaconDrivers are the candidates for the control channel between processes; see membership.Beacon.
	BeaconDrivers []transport.Driver
	Device        mem.Device
	Token         []byte
	TLS           transport.TLSFiles
	Plaintext     bool
	Location      string // of this process in the cluster, or ""
	Label         string
	// Settings holds "name=value" lines that must be the same on all ranks.
	Settings string
	// Pipeline is completed with the rank, the size, the host and the default depth.
	Pipeline           pipeline.Config
	Profile            *calibration.Profile
	RingOrder          []int
	Conns              int // per peer, or 0 for the default; see connsTo
	MinSize, PoolLimit int
	// OnlineCPUs, if not 0, replaces the number of CPUs of the machine. It is for tests.
	OnlineCPUs int
	// ReportsLoss adds one to the count of retransmissions. It is for tests.
	ReportsLoss bool

	// Subgroups and later generations inherit these, and never modify them in place.
	layout    *hostLayout // nil until NICs are first assigned
	occupants []occupant  // in the order of their launch ranks
	reported  []string    // see warnOnce

	history *linkHistory // shared by all groups that derive from one call of Join
}

// Connections holds one rank's connections to the other members of a generation. Its exported fields are
// constant. Transport and Runner may be nil if Health reports an error.
type Connections struct {
	Generation *membership.Generation
	Health     *health.Monitor
	Runner     *pipeline.Runner
	Transport  transport.Transport  // carries messages
	Local      *job.LocalGroup      // ranks that share memory with this one, or nil
	HostRanks  []int                // the ranks on this host
	Host       transport.Host       // how the job's ranks share the CPUs of this machine
	Locations  []string             // by rank
	NICs       []transport.NIC      // by rank; nil if Transport does not assign NICs
	Path       tuner.Path           // between the hosts; the same on all ranks
	RingOrder  []int                // nil for rank order
	Profile    *calibration.Profile // rank 0's
	Depth      int                  // sub-chunks in flight per connection
	SubChunk   int                  // maximum size in bytes of a pipelined message

	// GPUDirectError says why the NICs do not access Config.Device. It is nil if one does or none was tested.
	GPUDirectError   *transport.GPUDirectError
	gpuDirectFaults  []*transport.GPUDirectError // of any of this rank's NICs
	gpuDirectReports []gpuDirectReport           // by rank; nil if no rank has been tested

	cfg               Config
	members           []member                 // by rank; nil until the ranks have exchanged their records
	links             connectivity             // the selected transports
	open              map[string]openTransport // by name
	unboundNICs       []transport.NIC          // by rank; see nicChoice
	connector         *connector               // for Transport
	identity          identity                 // with which the transports were opened
	p2p               p2pTransports
	pool              *mempool.Pool // scratch memory of Runner; nil while members is
	coarse            bool          // some member has a GPU; see pipeline.Config.Coarse
	previousTransport string        // for messages in the group that this one replaces, if any

	avoided       membership.NetworkSet // the networks that no connection uses; the same on all ranks
	knownSuspect  *suspectLink          // the one in cfg.history when this generation was formed
	knownTimeouts uint64                // the result of Health.Timeouts at that time
	interrupted   sync.Once

	// To test cross-memory attach, the local peers read cmaProbe by its address. It is a field so that it is not
	// on a goroutine's stack, which can move.
	cmaProbe pipeline.Probe

	closing context.Context // canceled by Close
	cancel  context.CancelFunc
	mu      progress.Mutex   // held during Change, Agree and Split; guards node
	node    *membership.Node // nil once it has passed to a successor

	leaving atomic.Pointer[context.Context] // the argument of Leave; see debuggerHolds
}

func (cs *Connections) rank() int { return cs.Generation.Self }
func (cs *Connections) size() int { return len(cs.Generation.Members) }

// Name returns the name of the group, which its successors keep.
func (cs *Connections) Name() string { return cs.cfg.Name }

// SubgroupNumbers returns the numbers of this process's open subgroups; see [health.Related.Numbers].
func (cs *Connections) SubgroupNumbers() []int { return cs.cfg.Related.Numbers() }

// Transports returns the names of the transports in use and why they were selected.
func (cs *Connections) Transports() (name, reason string) {
	return cs.links.name(), cs.links.reason
}

// InterHostTransport returns the name of the transport between hosts, or "" if there is only one host.
func (cs *Connections) InterHostTransport() string {
	if cs.NumHosts() <= 1 {
		return ""
	}
	return cs.links.messages
}

// NetworkConns is like [Connections.Conns], but returns 0 if no message uses the network.
func (cs *Connections) NetworkConns() int {
	if !cs.usesNetwork() {
		return 0
	}
	return cs.Conns()
}

// RequestsEncryption reports whether encryption is enabled. Only TCP supports it.
func (cs *Connections) RequestsEncryption() bool {
	return cs.identity.HasCredentials() && !cs.identity.Plaintext
}

// NumHosts returns the number of hosts.
func (cs *Connections) NumHosts() int {
	return len(groupRanks(cs.members, (*member).machine))
}

// Topology returns the input for algorithm selection, and the ranks of each host.
func (cs *Connections) Topology() (q tuner.Query, hosts [][]int) {
	q = tuner.Query{
		Ranks:            cs.size(),
		Hosts:            cs.links.ranksPerHost(),
		CPUs:             cs.onlineCPUs(),
		HostsConsecutive: cs.links.hostsConsecutive(),
		NICs:             cs.tunerNICs(),
		Path:             cs.Path,
		Tiers:            cs.measuredTiers(),
		Uplinks:          tuner.Uplinks(cs.Locations),
		Locations:        cs.Locations,
		Shared:           cs.links.memory != "",
	}
	return q, cs.links.machines
}

// Interrupt implements [health.DataPlane].
func (cs *Connections) Interrupt(err error) {
	cs.interrupted.Do(cs.noteSuspectLink) // Close calls Interrupt again
	if cs.Runner != nil {
		cs.Runner.Abort(err)
	}
}

// PeerGone implements [health.DataPlane].
func (cs *Connections) PeerGone(rank int, err error) { cs.Runner.PeerGone(rank, err) }

// Disconnect closes all connections, which unblocks the peers that are waiting on them.
func (cs *Connections) Disconnect() {
	cs.Generation.Disconnect()
	cs.p2p.disconnect()
	for _, o := range cs.open {
		o.tr.Close()
	}
}

// Leave delivers what this rank has sent, and then records in the store that the rank has left; see
// [health.Monitor.Settle]. It does nothing if Shrink or Grow has replaced cs. No collective may be running, and
// the caller must call Close next.
func (cs *Connections) Leave(ctx context.Context, messages health.Messages) error {
	cs.leaving.Store(&ctx)
	node := cs.endCalls()
	if node == nil {
		return nil
	}

	// Record the departure even if ctx has ended, but allow only a short extra time for that.
	departing, cancel := health.WithGrace(ctx)
	defer cancel()

	flush := func(ctx context.Context) error { return transport.Flush(ctx, cs.Transport) }
	err := cs.Health.Settle(ctx, flush, messages)

	if cs.cfg.OpTimeout > 0 { // otherwise the departure waits for as long as the rank that serves the store is busy
		departing, cancel = cs.Generation.WithLimit(departing, max(cs.cfg.OpTimeout, cs.cfg.PeerTimeout), nil)
		defer cancel()
	}
	node.LeaveContext(departing, cs.Health.Ops.Begun())
	cs.Health.Close()
	return err
}

// endCalls ends a running Change, Agree or Split and rejects later ones. It returns cs.node.
func (cs *Connections) endCalls() *membership.Node {
	cs.cancel() // makes the call release cs.mu
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.node
}

// Close frees all resources, after leaving the lineage if cs is still in it. No operation may be running.
// release, if not nil, is called once the transports no longer access the caller's buffers.
// ctx limits the handover of an embedded store.
func (cs *Connections) Close(ctx context.Context, release func() error) error {
	node := cs.endCalls()
	cs.mu.Lock()
	cs.node = nil
	cs.mu.Unlock()

	// Announce the departure first, so that a peer whose connection closes can find out why.
	cs.Health.Close()
	if node != nil {
		node.Leave(cs.Health.Ops.Begun())
	}
	cs.Disconnect()

	// Memory is deregistered after the last request has been drained, and before its transport is freed.
	err := cs.closeRunner()
	if release != nil {
		err = errors.Join(err, release())
	}
	for _, o := range cs.open {
		err = errors.Join(err, o.close())
	}
	err = errors.Join(err, cs.p2p.close())
	if cs.pool != nil {
		err = errors.Join(err, cs.pool.Close())
	}

	if node != nil { // last, because this may move or end an embedded store
		err = errors.Join(err, node.CloseContext(ctx))
	}
	return err
}

// closeRunner frees the runner and the connector of a closed transport, as far as they exist.
func (cs *Connections) closeRunner() error {
	var err error
	if cs.Runner != nil {
		cs.Runner.Drain()
		err = cs.Runner.Close()
	}
	if cs.connector != nil {
		err = errors.Join(err, cs.connector.close())
	}
	return err
}
