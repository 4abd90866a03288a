package p2p

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/engine/ipc"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// A Network provides the transports and the connections of an Engine.
type Network interface {
	// P2PTransport returns the name of the transport to peer. There are at most two names.
	P2PTransport(peer int) string
	// OpenP2P opens the named transport. It is called at most once per name.
	OpenP2P(ctx context.Context, name string) (transport.Transport, transport.Listener, error)
	// DialP2P connects to peer on tr, the result of OpenP2P for it. It is safe for concurrent use.
	DialP2P(ctx context.Context, tr transport.Transport, peer transport.Peer) (transport.Conn, error)
	// Signal makes peer call its Engine's HandleSignal, through the control channel. If closing is true, it tells
	// peer that this rank is in Shutdown. Otherwise it asks peer to dial this rank. It fails like DialP2P if the
	// peer has disconnected, and is safe for concurrent use.
	Signal(ctx context.Context, peer int, closing bool) error
	// Disconnect closes all transports of the group.
	Disconnect()
}

// Health is what an Engine needs of a [health.Monitor].
type Health interface {
	// The group's first error.
	Err() error
	Bind(ctx context.Context) (context.Context, context.CancelFunc)
	Fail(ctx context.Context, err error) error

	// The states of the peers.
	Await(ctx context.Context, rank int) (context.Context, context.CancelFunc)
	AwaitClosing(ctx context.Context, rank int)
	Absence(ctx context.Context, rank int) error

	// The straggler.
	Collectives() uint64
	Overdue(ctx context.Context, wait health.Wait, cause error) *errs.RankError

	// The wording of errors.
	LaunchRank(rank int) int
	PeerLeft(rank int) *errs.RankError
	Unanswered(wait health.Wait, cause error) *errs.RankError
	CheckFingerprint(peer int, own, received []byte) error
}

// Config describes the group of an Engine.
type Config struct {
	Rank, Size  int
	PeerTimeout time.Duration
	// Held reports whether a rank on this host is stopped in a debugger, which pauses PeerTimeout.
	Held func() bool
	// BandwidthDelay is the number of bytes that a link between hosts carries in a round trip. It must be the same
	// on all ranks.
	BandwidthDelay int
	// Host says how the ranks of this host share its CPUs.
	Host     transport.Host
	Network  Network
	Health   Health
	Log      *record.Log
	Buffers  *buffers.Manager
	Heap     *buffers.Heap
	Progress *progress.Set
	Pinner   *staging.Pinner
	// Mappings gives access to the GPUs of the local ranks, or is nil. The Engine closes it.
	Mappings *ipc.Table
}

// An Engine runs transfers. It is safe for concurrent use.
//
// A receive that has not matched a message can be canceled, or end with its context, without affecting anything
// else. Any other error aborts the group and fails all transfers, whose buffers are no longer accessed
// afterward.
type Engine struct {
	cfg Config

	// The Tracker's lock guards the fields below, and all transfers, ops and peers. Whoever holds the lock may
	// also use the transports, except while the poller is blocked in them; see poller.claim.
	progress.Tracker

	// Each of these components calls only the ones that are listed before it. The exceptions are the callbacks
	// that New sets, and the methods of Transfer.
	matcher    matcher
	ops        opTable
	peers      peerTable
	departures departures
	farewells  farewells
	connector  connector
	dispatcher dispatcher
	poller     poller

	// These fields are for the direct path.
	patience   int // the number of times that a call polls a lane before it becomes a transfer
	unrecorded unrecordedReceive

	freeBlocking freeList[blockingTransfer]
	starts       uint64       // counts the calls of Start, which poller.calls omits
	lastInquiry  observe.Time // when a receive's deadline last started a search for the straggler; see expireReceives
}

// New returns an Engine, which acquires no resources before its first transfer.
func New(cfg Config) *Engine {
	e := &Engine{cfg: cfg}
	e.ops = opTable{wake: e.poller.wake, gpus: copier{pinner: cfg.Pinner}}
	e.peers = peerTable{cfg: &e.cfg, matcher: &e.matcher, gpus: &e.ops.gpus, limits: newLimits(cfg.Size, cfg.BandwidthDelay)}
	e.departures = departures{cfg: &e.cfg, matcher: &e.matcher, ops: &e.ops, peers: &e.peers, wake: e.poller.wake}
	e.farewells = farewells{cfg: &e.cfg, ops: &e.ops, peers: &e.peers}
	e.connector = connector{cfg: &e.cfg, ops: &e.ops, peers: &e.peers, departures: &e.departures, update: e.update}
	e.dispatcher = dispatcher{
		cfg:        &e.cfg,
		matcher:    &e.matcher,
		ops:        &e.ops,
		peers:      &e.peers,
		departures: &e.departures,
		farewells:  &e.farewells,
		connector:  &e.connector,
		access:     peerAccess{table: cfg.Mappings, gpus: &e.ops.gpus, eagerLimit: e.peers.limits.eager},
	}
	e.poller = poller{
		cfg:        &e.cfg,
		tracker:    &e.Tracker,
		ops:        &e.ops,
		peers:      &e.peers,
		departures: &e.departures,
		farewells:  &e.farewells,
		connector:  &e.connector,
		dispatcher: &e.dispatcher,
	}

	e.Init(cfg.Heap, cfg.Progress, &e.poller)
	return e
}

func (e *Engine) isOpen() bool { return len(e.peers.byRank) > 0 }

// open prepares e for its first use.
func (e *Engine) open() {
	if e.isOpen() {
		return
	}

	e.matcher.bySource = make([]*inbox, e.cfg.Size)
	e.peers.byRank = make([]*peer, e.cfg.Size)
	e.connector.ctx, e.connector.cancel = e.cfg.Health.Bind(context.Background())
	e.dispatcher.completions = make([]transport.Completion, pollBatch)
	e.patience = 1
	if !e.cfg.Host.Oversubscribed() { // otherwise the peer may be waiting for this CPU
		e.patience += patienceMicroseconds * lane.PollsPerMicrosecond()
	}
	e.poller.wakeup = make(chan struct{}, 1)
	e.poller.spinner = progress.NewSpinner(e.cfg.Host)
}

// A blockingTransfer is a transfer that no caller refers to after the call, so that it can be recycled.
type blockingTransfer struct {
	Transfer
	op progress.Operation
}

// Do runs messages as one transfer and waits for it. The status is that of the last receive or probe to match.
func (e *Engine) Do(ctx context.Context, messages []Message) (Status, error) {
	e.Lock()
	defer e.Unlock()

	e.poller.calls++
	e.lineUpSenders(messages)
	b := e.beginBlocking(ctx)
	defer e.freeBlocking.put(b)

	t := &b.Transfer
	e.submit(t, messages)
	if err := e.finishBlocking(ctx, t); err != nil {
		return Status{}, err
	}
	return t.status, nil
}

// beginBlocking returns an empty transfer, which the caller must put back on e.freeBlocking.
func (e *Engine) beginBlocking(ctx context.Context) *blockingTransfer {
	b := e.freeBlocking.get()
	e.begin(ctx, &b.Transfer, &b.op, progress.Resources{})
	b.blocking = true
	return b
}

// finishBlocking waits for t, which is from beginBlocking, and returns its error.
func (e *Engine) finishBlocking(ctx context.Context, t *Transfer) error {
	if completed := e.poller.await(ctx, t); !completed {
		// The transport may still be using the caller's buffers. Return only after it has released them.
		t.operation.Expire()
		e.poller.await(context.WithoutCancel(ctx), t)
	}
	return t.operation.Err()
}

// Start begins to transfer messages as t, and completes o when they are done. t and o must be new, or
// have been collected.
func (e *Engine) Start(ctx context.Context, t *Transfer, o *progress.Operation, messages []Message, r progress.Resources) {
	e.Lock()
	defer e.Unlock()

	e.starts++
	e.poller.callsAtStart = e.poller.calls
	e.lineUpSenders(messages)
	e.begin(ctx, t, o, r)
	e.submit(t, messages)

	switch {
	case o.Complete() || !e.poller.ownsTransports():
	case slices.ContainsFunc(messages, func(m Message) bool { return m.Peer == Any }):
		e.dispatcher.step() // post alone would read only the lanes, and without a round
	default:
		e.ops.setError(e.dispatcher.post()) // so that a peer's NIC can deliver while the caller computes
	}
	e.WatchContext(o, ctx.Done())
	e.poller.ensure()
}

// TryProbe looks for a message from source with tag, either of which may be Any, without waiting.
func (e *Engine) TryProbe(source, tag int) (status Status, found bool, err error) {
	e.Lock()
	defer e.Unlock()

	e.poller.calls++
	probe := []Message{{Kind: poll, Peer: source, Tag: tag}}
	e.lineUpSenders(probe)

	b := e.freeBlocking.get()
	defer e.freeBlocking.put(b)

	t := &b.Transfer
	e.begin(context.Background(), t, &b.op, progress.Resources{})
	e.submit(t, probe)
	e.readAhead(t)

	if e.ops.err == nil && t.withdraw(nil) {
		// Nothing was found. A program may call TryProbe in a loop, so advance the other schedulers, as a wait
		// would. This Engine has just been polled. HaveDriver therefore hides it from Poll, and
		// ensure reports its true state again.
		e.HaveDriver()
		e.Unlock()
		e.cfg.Progress.Poll()
		e.Lock()
		e.poller.ensure()
		return Status{}, false, nil
	}
	e.poller.await(context.Background(), t) // waits only if the group has to be aborted
	err = t.operation.Err()
	return t.status, err == nil, err
}

// readAhead makes steps for TryProbe until t has completed or nothing more has arrived. One step is not enough:
// it reads at most one packet per peer, and the wanted message may be behind thousands of others. The limits
// make TryProbe return even if other messages keep arriving.
func (e *Engine) readAhead(t *Transfer) {
	const maxRounds, stepsPerRound = 1024, 64

	for range maxRounds {
		e.poller.claimUnlessFailed()
		before := e.ops.live.len
		for range stepsPerRound {
			if t.operation.Complete() || !e.poller.ownsTransports() || !e.dispatcher.step() {
				return
			}
		}
		if storedAny := e.ops.live.len > before; !storedAny { // no unwanted messages were in the way, so more reading will not help
			return
		}
		e.poller.admitOthers()
	}
}

// begin makes t an empty transfer that completes o.
func (e *Engine) begin(ctx context.Context, t *Transfer, o *progress.Operation, r progress.Resources) {
	e.recordReceive()
	e.poller.listens = false

	*t = Transfer{e: e, operation: o}
	e.Begin(ctx, o, t, r)
	e.ops.pending++
}

// submit hands the messages of t, which has just begun, to their peers.
func (e *Engine) submit(t *Transfer, messages []Message) {
	if err := e.checkUsable(); err != nil || len(messages) == 0 {
		t.finish(err)
		return
	}
	e.open()

	t.total = len(messages)
	t.remaining = len(messages)
	for i := range messages {
		t.sends = t.sends || messages[i].Kind == Send
	}

	if err := t.operation.Context().Err(); err != nil {
		if !t.sends {
			t.finish(withdrawnBy(t.operation.Context()))
			return
		}
		e.ops.setError(err) // before any message can leave
	}

	now := observe.Now()
	for i := range messages {
		e.dispatcher.addOp(t, &messages[i], now)
	}
	if t.sends {
		e.flushSends(t)
	}
	if t.operation.Complete() && !e.poller.polling { // a peer that stays active would slow down the direct path
		e.dispatcher.dropIdlePeers()
	}
	e.poller.wake()
}

// checkUsable returns the error for a new transfer, or nil.
func (e *Engine) checkUsable() error {
	if err := e.cfg.Health.Err(); err != nil {
		return err
	}
	if e.peers.closing || e.dispatcher.stopped {
		return errs.ErrClosed
	}
	return nil
}

// flushSends tries to transmit the sends of t, which has just been submitted. It then copies the short ones that
// could not leave, so that they complete without waiting for their peers.
func (e *Engine) flushSends(t *Transfer) {
	e.poller.claimUnlessFailed()
	if e.poller.ownsTransports() {
		e.dispatcher.step()
	}

	o := t.ops.head()
	for o != nil && e.ops.err == nil {
		next := t.after(o) // first, because o may be detached
		if o.Kind == Send && o.ready && o.Data.Device() == nil {
			e.dispatcher.tryBuffer(o)
		}
		o = next
	}
}

// update calls change with the lock held, and makes sure that a poller sees the result. It is for the Engine's
// own goroutines and callbacks, which have no transfer to wait for. It does nothing once the group is aborted
// or closed.
func (e *Engine) update(change func()) {
	e.Lock()
	defer e.Unlock()
	if !e.dispatcher.stopped && e.cfg.Health.Err() == nil {
		change()
		e.poller.notify()
	}
}

// HandleSignal implements [health.MessageEngine].
func (e *Engine) HandleSignal(rank int, closing bool) {
	e.update(func() {
		e.open()
		p := e.peers.get(rank)
		if closing {
			p.end.signaled()
		}
		e.connector.connect(p)
		e.peers.activate(p)
	})
}

// Pending returns at most one incomplete message for each peer and direction, for the flight recorder. It
// chooses the oldest message that a caller is waiting for or, if there is none, the oldest of all.
func (e *Engine) Pending() (operations []observe.Operation) {
	e.Lock()
	defer e.Unlock()

	e.recordReceive() // the flight recorder reads its history next

	type stream struct {
		peer  int
		sends bool
	}
	index := map[stream]int{} // in operations
	for o := range e.ops.live.all() {
		if o.transfer == nil || !o.isRecorded() {
			continue
		}
		operation := o.describe()
		operation.Background = !o.transfer.holdsUpProcess()

		s := stream{peer: o.Peer, sends: o.Kind == Send}
		i, seen := index[s]
		switch {
		case !seen:
			index[s] = len(operations)
			operations = append(operations, operation)
		case operations[i].Background && !operation.Background:
			operations[i] = operation
		}
	}
	return operations
}

// Balance returns the number of messages that this rank has sent, minus those that its receives have
// matched. The sum over all ranks is the number of messages in transit.
func (e *Engine) Balance() int64 {
	e.Lock()
	defer e.Unlock()

	var balance int64
	for _, p := range e.peers.byRank {
		if p != nil {
			balance += int64(p.sent) - int64(p.taken())
		}
	}
	return balance
}

// Waits implements [health.MessageEngine]. For each transfer that a caller waits for, it returns the oldest
// incomplete message. It omits transfers whose context is marked as idle, because they may wait without limit.
func (e *Engine) Waits() (waits []health.Wait) {
	e.Lock()
	defer e.Unlock()

	for o := range e.ops.live.all() {
		t := o.transfer
		if t == nil || t.ops.head() != o || !t.awaited() || !o.isRecorded() || record.IsIdle(t.operation.Context()) {
			continue
		}

		waits = append(waits, e.describeWait(o))
	}
	return waits
}

// Wanted implements [health.MessageEngine]. It returns the peers from which the program wants something: a
// caller waits for the peer, or a receive from it has been withdrawn since the previous call, as happens when a
// program polls. Each value is the peer's activity counter. The key -1 stands for any source.
func (e *Engine) Wanted() (wanted map[int]uint64) {
	e.Lock()
	defer e.Unlock()

	for o := range e.ops.live.all() {
		if o.transfer != nil && o.transfer.awaited() && o.isRecorded() {
			e.matcher.inbox(o.Peer).wanted = true
		}
	}

	collect := func(in *inbox, rank int, activity uint64) {
		if !in.wanted {
			return
		}
		if wanted == nil { // an idle Engine allocates nothing
			wanted = map[int]uint64{}
		}
		in.wanted = false
		wanted[rank] = activity
	}
	collect(&e.matcher.anySource, -1, e.peers.activity)
	for _, p := range e.peers.byRank {
		if p != nil {
			collect(p.inbox, p.rank, p.activity)
		}
	}
	return wanted
}

// Close fails the remaining transfers and frees all resources. The caller has already closed the
// monitor and disconnected the network.
func (e *Engine) Close() error {
	e.Lock()
	defer e.connector.tasks.Wait() // last, because the tasks need the lock
	defer e.Unlock()

	e.Stop()
	e.recordReceive() // now, or Pending might record it later, while the log's account is being closed
	if !e.isOpen() {
		e.dispatcher.stop()
		return nil
	}

	e.connector.cancel()
	e.poller.claim()
	err := errors.Join(e.dispatcher.drain(e.cfg.Health.Err()), e.dispatcher.access.close())
	for _, p := range e.peers.connected {
		err = errors.Join(err, p.close())
	}
	e.peers.connected = nil
	return err
}
