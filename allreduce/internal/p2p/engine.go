package p2p

import (
	"context"
	"errors"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/lifecycle"
	"github.com/ringo-ccl/ringo/internal/engine/ipc"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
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
	// Signal calls HandleSignal of peer. It fails like DialP2P if that has disconnected, and is safe for concurrent use.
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

	// The wording of errors.
	LaunchRank(rank int) int
	PeerLeft(rank int) *errs.RankError
	CheckFingerprint(peer int, own, received []byte) error
}

// Config describes the group of an Engine.
type Config struct {
	Rank, Size int
	// Host says how the ranks of this host share its CPUs.
	Host    transport.Host
	Network Network
	Health  Health
	Log     *record.Log
	Buffers *buffers.Manager
	Heap    *buffers.Heap
	// Mappings gives access to the GPUs of the local ranks, or is nil. The Engine closes it.
	Mappings *ipc.Table
}

// An Engine runs transfers. It is safe for concurrent use.
//
// An unmatched receive can end without affecting anything else. Any other
// error aborts the group and fails all transfers, whose buffers are no longer accessed afterward.
type Engine struct {
	cfg        Config
	eagerLimit int            // in bytes; see packet.go
	tasks      sync.WaitGroup // the goroutines that connect and accept

	// The Tracker's lock guards the fields below, and all transfers, ops and peers. Its holder owns the
	// transports, unless blocked is set.
	lifecycle.Tracker
	poller
	err       error     // the first error, with which the poller will abort the group
	closing   bool      // Shutdown has begun
	farewells *Transfer // for which Shutdown waits or has waited, or nil
	stopped   bool      // after a failure or Close; nothing is posted or polled any more

	// These fields are set by open.
	ctx    context.Context // done when the group is aborted or closed
	cancel context.CancelFunc
	peers  []*peer // by rank; nil until used

	routes      []*route
	connected   []*peer // the peers that have a connection, and this rank if it has been used
	active      []*peer // the peers that may be busy
	silent      int     // the number of peers that will send no more messages
	refusedSelf bool    // a receive from any source has failed when only this rank could still send
	listening   bool    // all routes are open, for receives from any source

	live     list // all ops
	lastID   uint64
	pending  int // incomplete transfers
	matcher  matcher
	deferred []deferral // see retry
	retrying []deferral // scratch space of retryDeferred
	activity uint64     // the sum of peer.activity

	gpus         copier
	access       peerAccess
	eventPending bool // the latest step has found a WaitEvent incomplete

	packetPlacer packetPlacer
	bodyPlacer   bodyPlacer
	unrecorded   unrecordedReceive
	attemptStart observe.Time // of the latest message that may skip the queues, if there is an observer

	pool         bufferPool
	freeOps      freeList[op]
	freeBlocking freeList[blockingTransfer]
}

// New returns an Engine, which acquires no resources before its first transfer.
func New(cfg Config) *Engine {
	e := &Engine{
		cfg:        cfg,
		eagerLimit: eagerLimit(cfg.Size),
	}
	e.access = peerAccess{table: cfg.Mappings, gpus: &e.gpus, rank: cfg.Rank, eagerLimit: e.eagerLimit}
	e.Heap = cfg.Heap
	e.OnHandoff = e.driveInBackground
	return e
}

// open prepares e for its first use.
func (e *Engine) open() {
	if e.peers != nil {
		return
	}

	e.ctx, e.cancel = e.cfg.Health.Bind(context.Background())
	e.peers = make([]*peer, e.cfg.Size)
	e.matcher.bySource = make([]*inbox, e.cfg.Size)
	e.completions = make([]transport.Completion, 2*depth)
	e.wakeup = make(chan struct{}, 1)
	e.spinner = spinwait.Spinner{
		MaxSpin:        transport.SpinDuration / 4,
		Oversubscribed: e.cfg.Host.Oversubscribed(),
		YieldSuffices:  e.cfg.Host.YieldSuffices,
		MaxIdleYields:  maxIdleYields,
	}
}

// A blockingTransfer is a transfer that no caller refers to after the call, so that it can be recycled.
type blockingTransfer struct {
	Transfer
	op lifecycle.Operation
}

// Do transfers messages and waits for them. The status is that of the last receive or probe to match.
func (e *Engine) Do(ctx context.Context, messages []Message) (Status, error) {
	e.Lock()
	defer e.Unlock()

	if len(messages) == 1 {
		m := &messages[0]
		if p := e.immediatePeer(ctx, m); p != nil {
			if e.cfg.Log.Observed() {
				e.attemptStart = observe.Now()
			}
			if m.Kind == Send && e.trySend(p, m) {
				return Status{}, e.finishSend(ctx, p, m)
			}
			if m.Kind != Send && e.tryRecv(p, m) {
				return e.finishRecv(ctx, p, m)
			}
		}
	}
	return e.doQueued(ctx, messages)
}

// doQueued implements Do for messages that cannot skip the queues.
func (e *Engine) doQueued(ctx context.Context, messages []Message) (Status, error) {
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
	e.begin(ctx, &b.Transfer, &b.op, lifecycle.Resources{})
	b.blocking = true
	return b
}

// finishBlocking waits for t, which is from beginBlocking, and returns its error.
func (e *Engine) finishBlocking(ctx context.Context, t *Transfer) error {
	if completed := e.await(ctx, t); !completed {
		// The transport may still be using the caller's buffers. Return only after it has released them.
		t.op.Expire()
		e.await(context.WithoutCancel(ctx), t)
	}
	return t.op.Collect()
}

// Start begins to transfer messages as t, and completes o when they are done. t and o must be new, or
// have been collected.
func (e *Engine) Start(ctx context.Context, t *Transfer, o *lifecycle.Operation, messages []Message, r lifecycle.Resources) {
	e.Lock()
	defer e.Unlock()

	e.begin(ctx, t, o, r)
	e.submit(t, messages)
	if !o.Complete() && e.ownsTransports() {
		e.setError(e.post()) // so that a peer's NIC can deliver while the caller computes
	}
	e.ensurePoller()
}

// TryProbe looks for a message from source with tag, either of which may be Any, without waiting.
func (e *Engine) TryProbe(source, tag int) (status Status, found bool, err error) {
	e.Lock()
	defer e.Unlock()

	b := e.freeBlocking.get()
	defer e.freeBlocking.put(b)
	t := &b.Transfer
	e.begin(context.Background(), t, &b.op, lifecycle.Resources{})
	e.submit(t, []Message{{Kind: poll, Peer: source, Tag: tag}})

	// Each step reads at most one packet per peer, and the message may be behind others.
	const maxSteps = 64
	e.claim()
	for range maxSteps {
		if t.op.Complete() || !e.ownsTransports() || !e.step() {
			break
		}
	}

	if e.err == nil && t.withdraw(nil) {
		e.ensurePoller()
		return Status{}, false, nil
	}
	e.await(context.Background(), t) // waits only if the group has to be aborted
	err = t.op.Collect()
	return t.status, err == nil, err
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

	if err := t.op.Context().Err(); err != nil {
		if !t.sends {
			t.finish(withdrawnBy(t.op.Context()))
			return
		}
		e.setError(err) // before any message can leave
	}

	for i := range messages {
		e.addOp(t, &messages[i])
	}
	if t.sends {
		e.flushSends(t)
	}
	if t.op.Complete() && !e.polling { // or the next message could not skip the queues
		e.dropIdlePeers()
	}
	e.wakePoller()
}

// checkUsable returns the error for a new transfer, or nil.
func (e *Engine) checkUsable() error {
	if err := e.cfg.Health.Err(); err != nil {
		return err
	}
	if e.closing || e.stopped {
		return errs.ErrClosed
	}
	return nil
}

// addOp starts m as a part of t.
func (e *Engine) addOp(t *Transfer, m *Message) {
	o := e.newOp()
	o.Message = *m
	t.attach(o)

	if m.Peer == Any {
		e.listenToAll()
	} else {
		o.peer = e.peer(m.Peer)
		e.connect(o.peer)
		e.activate(o.peer)
	}
	o.number = e.nextNumber(o)
	if o.isRecorded() {
		o.start = observe.Now()
		e.cfg.Log.BeginMessage(t.op.Context(), o.describe())
	}

	e.setError(o.findDevice())
	switch {
	case e.err != nil: // o stays where fail finds it
	case o.Kind == Send:
		e.addSend(o)
	default:
		e.addReceive(o)
	}
}

// nextNumber returns the number of a new send. For a receive it returns the number that its message will
// have if messages match in order.
func (e *Engine) nextNumber(o *op) uint64 {
	p := o.peer
	switch {
	case p == nil:
		return 0
	case o.Kind == Send:
		p.sent++
		return p.sent
	default:
		return p.taken() + uint64(p.inbox.waiting()) + 1
	}
}

// newOp returns a live op with one hold.
func (e *Engine) newOp() *op {
	e.lastID++
	o := e.freeOps.get()
	o.id = e.lastID
	o.holds = 1
	e.live.link(&o.inLive, o)
	return o
}

// release drops a hold on o, and ends o with the last.
func (e *Engine) release(o *op) {
	o.holds--
	if o.holds == 0 {
		e.end(o)
	}
}

// end completes o, which has no holds, as soon as the GPU has copied its data.
func (e *Engine) end(o *op) {
	if o.unflushed {
		e.setError(e.gpus.flushReceived(o))
	}
	if !o.copied.done() {
		e.retry(o, (*Engine).end)
		return
	}

	if o.bound {
		e.setError(o.peer.route.domain.Check(&o.binding))
	}
	if ok := e.succeed(o); !ok {
		return
	}
	if o.source != nil {
		e.release(o.source)
	}
	e.recycle(o)
}

// succeed reports to o's transfer, if it has one, that o is done with the caller's buffer. If the Engine
// has an error, succeed returns false and leaves o for fail.
func (e *Engine) succeed(o *op) bool {
	if o.DoneEvent != nil && o.transfer != nil && e.err == nil {
		e.setError(e.gpus.recordEvent(o))
	}
	if e.err != nil {
		return false
	}

	e.unbind(o)
	e.detach(o, nil)
	return true
}

// unbind ends the transport's access to the data of o.
func (e *Engine) unbind(o *op) {
	if o.bound {
		o.peer.route.domain.Release(&o.binding)
		o.bound = false
	}
}

// detach reports the outcome of o to the flight recorder and its transfer, unless that has been done.
func (e *Engine) detach(o *op, err error) {
	t := o.transfer
	if t == nil {
		return
	}

	if o.isRecorded() {
		t.logEnd(o, err)
	}
	t.detach(o, err)
}

// recycle frees o, which is detached and in no fifo.
func (e *Engine) recycle(o *op) {
	if o.Kind == Send {
		o.peer.buffered -= o.charge
	}
	e.pool.put(o.buffer)
	e.live.unlink(&o.inLive)

	*o = op{}
	e.freeOps.put(o)
}

// A deferral is an op that waits for something other than the transport.
type deferral struct {
	op     *op
	resume func(*Engine, *op)
}

// retry makes the next step call resume for o.
func (e *Engine) retry(o *op, resume func(*Engine, *op)) {
	e.deferred = append(e.deferred, deferral{op: o, resume: resume})
}

// retryDeferred resumes the deferred ops. Those that still cannot go on call retry again.
func (e *Engine) retryDeferred() {
	e.eventPending = false
	e.deferred, e.retrying = e.retrying[:0], e.deferred
	for _, d := range e.retrying {
		d.resume(e, d.op)
	}
}

// eventCompleted reports whether o may access the caller's buffer.
func (e *Engine) eventCompleted(o *op) bool {
	if o.WaitEvent == nil {
		return true
	}

	completed, err := o.device.QueryEvent(o.WaitEvent)
	e.setError(err)
	if !completed || err != nil {
		e.eventPending = true
		return false
	}
	o.WaitEvent = nil
	return true
}

// awaitsDevice reports whether an op waits for a GPU, which cannot wake a sleeping poller.
func (e *Engine) awaitsDevice() bool { return e.eventPending || e.gpus.busy() }

// setError makes the poller abort the group, unless err is nil.
func (e *Engine) setError(err error) {
	if err != nil && e.err == nil {
		e.err = err
		e.wakePoller()
	}
}

// Pending returns one incomplete message of each peer and direction: the oldest that a caller is waiting
// for, or else the oldest.
func (e *Engine) Pending() (operations []observe.Operation) {
	e.Lock()
	defer e.Unlock()

	e.recordReceive() // the flight recorder reads its history next

	type stream struct {
		peer  int
		sends bool
	}
	index := map[stream]int{} // in operations
	for o := range e.live.all() {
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
	for _, p := range e.peers {
		if p != nil {
			balance += int64(p.sent) - int64(p.taken())
		}
	}
	return balance
}

// Waits implements [health.MessageEngine] with the oldest incomplete message of each transfer that a
// caller waits for.
func (e *Engine) Waits() (waits []health.Wait) {
	e.Lock()
	defer e.Unlock()

	for o := range e.live.all() {
		t := o.transfer
		if t == nil || t.ops.head() != o || !t.awaited() || !o.isRecorded() {
			continue
		}

		wait := health.Wait{ID: o.id, Name: o.Name(), Seq: o.number, Peer: -1, Activity: e.activity}
		if o.peer != nil {
			wait.Peer = o.peer.rank
			wait.Activity = o.peer.activity
		}
		waits = append(waits, wait)
	}
	return waits
}

// Wanted implements [health.MessageEngine].
func (e *Engine) Wanted() (wanted map[int]uint64) {
	e.Lock()
	defer e.Unlock()

	for o := range e.live.all() {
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
	collect(&e.matcher.anySource, -1, e.activity)
	for _, p := range e.peers {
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
	defer e.tasks.Wait() // last, because the tasks need the lock
	defer e.Unlock()

	e.Stop()
	e.recordReceive() // otherwise Pending could count it while the account, without this lock, is being closed
	if e.peers == nil {
		e.stopped = true
		return nil
	}

	e.cancel()
	e.claim()
	err := errors.Join(e.drain(e.cfg.Health.Err()), e.access.close(e.connected))
	for _, p := range e.connected {
		err = errors.Join(err, p.close())
	}
	e.connected = nil
	return err
}
