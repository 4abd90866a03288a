// Package p2p runs the point-to-point operations of a group.
//
// An [Engine] has transports of its own, so it shares no connection and no lock with collectives.
// The messages to or from one peer form a stream, and streams never wait for each other.
//
// One goroutine at a time, the poller, polls the transports on behalf of all transfers. It is a caller
// that waits for its own transfer or, if there is none, a background goroutine.
package p2p

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// backgroundDelay is how long started transfers are left without a poller. Callers usually wait
// sooner, and taking over from a background goroutine costs more than a small message.
const backgroundDelay = 200 * time.Microsecond

// A Network provides the transports and the connections of an Engine.
type Network interface {
	// P2PTransport returns the name of the transport to peer. There are at most two names.
	P2PTransport(peer int) string
	// OpenP2P opens the named transport. It is called at most once per name.
	OpenP2P(ctx context.Context, name string) (transport.Transport, error)
	// ConnectP2P waits for the connection to peer, which the lower rank dials. It is called at most
	// once per peer, and concurrently for different peers.
	ConnectP2P(ctx context.Context, peer int) (transport.Conn, error)
	// Disconnect closes all transports of the group.
	Disconnect()
}

// Config describes the group of an Engine.
type Config struct {
	Rank, Size int
	Network    Network
	Health     *health.Monitor
	Recorder   *flight.Recorder
	Heap       *buffers.Heap
	// Buffers registers memory with the Engine's transports. It is closed after the Engine.
	Buffers *buffers.Manager
}

// A Message is a validated send or receive.
type Message struct {
	Peer int
	Send bool
	Type reduce.Type
	Data mem.Memory
}

// A Transfer is a set of messages that complete together. It is safe for concurrent use.
type Transfer struct {
	e         *Engine
	ctx       context.Context
	blocking  bool
	remaining int // incomplete messages
	err       error
	done      chan struct{} // created on demand
	hold      *buffers.Hold
	watcher   *watcher      // of ctx; may be nil
	waited    bool          // Wait has returned err
	running   *atomic.Int32 // see Engine.Start
}

// A waiter is a caller that sleeps until its transfer completes or it can become the poller.
type waiter struct {
	transfer *Transfer
	wake     chan struct{}
}

func (w *waiter) signal() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// freeList recycles objects. Unlike a sync.Pool, it keeps them across garbage collections.
type freeList[T any] []*T

func (l *freeList[T]) get() *T {
	n := len(*l) - 1
	if n < 0 {
		return new(T)
	}
	x := (*l)[n]
	*l = (*l)[:n]
	return x
}

func (l *freeList[T]) put(x *T) { *l = append(*l, x) }

// An Engine runs transfers. It is safe for concurrent use. Any error aborts the group and fails all
// incomplete transfers, whose buffers are no longer accessed afterward.
type Engine struct {
	cfg        Config
	connecting sync.WaitGroup

	// mu guards the fields below and all transfers. Its holder owns the transports, unless blocked is set.
	mu         sync.Mutex
	err        error // the first error
	pending    int   // incomplete transfers
	polling    bool  // there is a poller
	background bool  // the poller is not a caller
	blocked    bool  // the poller has released mu but owns the transports
	woken      bool  // wakePoller was called since the poller entered block
	claims     int   // goroutines in claim
	waiters    []*waiter
	timer      *time.Timer // starts the background poller
	armed      bool
	watcher    *watcher // the latest, kept because most transfers share a context

	// Set by the first transfer.
	ctx         context.Context // done when the group is aborted or closed
	cancel      context.CancelFunc
	routes      []*route
	spinner     spinwait.Spinner
	dual        dualWait
	peers       []*peer // by rank; nil until used
	completions []transport.Completion

	active []*peer // those that may have incomplete messages
	queues map[mem.Device]*staging.Queue

	freeOps       freeList[op]
	freeTransfers freeList[Transfer]
	freeWaiters   freeList[waiter]
}

// New returns an Engine, which acquires no resources before its first transfer.
func New(cfg Config) *Engine { return &Engine{cfg: cfg} }

func (e *Engine) open() {
	e.ctx, e.cancel = e.cfg.Health.Bind(context.Background())
	e.peers, e.completions = make([]*peer, e.cfg.Size), make([]transport.Completion, 2*depth)
	e.queues = map[mem.Device]*staging.Queue{}
	e.spinner.MaxSpin = transport.SpinDuration / 4
}

// Do transfers messages and waits for them. If ctx is done first, it aborts the group.
func (e *Engine) Do(ctx context.Context, messages []Message) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(messages) == 1 && !e.cfg.Recorder.Observed() && e.tryImmediate(ctx, &messages[0]) {
		return nil
	}
	t := e.freeTransfers.get()
	t.ctx, t.blocking = ctx, true
	e.submit(t, messages)
	if !e.await(ctx, t) {
		e.setError(ctx.Err())
		e.await(context.WithoutCancel(ctx), t)
	}
	err := t.err
	t.ctx, t.err = nil, nil
	e.freeTransfers.put(t)
	return err
}

// Start is like Do but does not wait. For a persistent request, whose owner holds the buffers, running
// is incremented until the transfer completes, and previous is reused if Wait has returned its result.
// Otherwise both are nil.
func (e *Engine) Start(ctx context.Context, messages []Message, running *atomic.Int32, previous *Transfer) *Transfer {
	e.mu.Lock()
	defer e.mu.Unlock()
	t := previous
	if t == nil || !t.waited {
		t = &Transfer{e: e}
	}
	t.ctx, t.waited, t.done, t.watcher, t.running = ctx, false, nil, nil, nil
	e.submit(t, messages)
	if t.remaining > 0 && e.err == nil && !e.blocked {
		if slices.ContainsFunc(messages, func(m Message) bool { return m.Send }) {
			e.step()
		} else {
			e.setError(e.post())
		}
	}
	if t.remaining == 0 {
		return t
	}
	t.running = running
	if running != nil {
		running.Add(1)
	} else {
		for i := range messages {
			t.hold = e.cfg.Heap.Hold(t.hold, messages[i].Data, "send/recv")
		}
	}
	if ctx.Done() != nil {
		t.watcher = e.watch(ctx)
	}
	e.ensurePoller()
	return t
}

// A watcher aborts the group if a context is done while started transfers use it.
type watcher struct {
	done      <-chan struct{}
	stop      func() bool
	transfers int
}

// watch adds a transfer to a watcher of ctx.
func (e *Engine) watch(ctx context.Context) *watcher {
	if old := e.watcher; old == nil || old.done != ctx.Done() {
		w := &watcher{done: ctx.Done()}
		w.stop = context.AfterFunc(ctx, func() {
			e.mu.Lock()
			defer e.mu.Unlock()
			if w.transfers > 0 {
				e.setError(ctx.Err())
			}
		})
		e.watcher = w
		e.stopIfUnused(old)
	}
	e.watcher.transfers++
	return e.watcher
}

func (e *Engine) stopIfUnused(w *watcher) {
	if w != nil && w != e.watcher && w.transfers == 0 {
		w.stop()
	}
}

// Wait returns the error of t. If ctx is done first, it returns the context's cause and t continues.
func (t *Transfer) Wait(ctx context.Context) error {
	t.e.mu.Lock()
	defer t.e.mu.Unlock()
	if !t.e.await(ctx, t) {
		return context.Cause(ctx)
	}
	t.waited = true
	return t.err
}

// Done returns a channel that is closed when t has completed.
func (t *Transfer) Done() <-chan struct{} {
	t.e.mu.Lock()
	defer t.e.mu.Unlock()
	if t.done == nil {
		t.done = make(chan struct{})
		if t.remaining == 0 {
			close(t.done)
		}
	}
	return t.done
}

// submit appends the messages of t to their streams.
func (e *Engine) submit(t *Transfer, messages []Message) {
	if t.err = e.cfg.Health.Err(); t.err != nil || len(messages) == 0 {
		return
	}
	if e.peers == nil {
		e.open()
	}
	e.setError(t.ctx.Err())
	t.remaining = len(messages)
	if e.pending++; e.pending == 1 {
		e.cfg.Health.Progress.BeginBatch()
	}
	for i := range messages {
		o := e.freeOps.get()
		o.Message, o.transfer = messages[i], t
		e.enqueue(o)
	}
	e.wakePoller()
}

// finish accounts for one message of t, which failed unless err is nil.
func (e *Engine) finish(t *Transfer, err error) {
	if err != nil {
		t.err = err
	}
	if t.remaining--; t.remaining > 0 {
		return
	}
	e.cfg.Health.Progress.EndBatch()
	if e.pending--; e.pending > 0 {
		e.cfg.Health.Progress.BeginBatch()
	}
	e.cfg.Heap.Release(t.hold)
	if t.watcher != nil {
		t.watcher.transfers--
		e.stopIfUnused(t.watcher)
	}
	if t.running != nil {
		t.running.Add(-1)
	}
	if t.done != nil {
		close(t.done)
	}
	for _, w := range e.waiters {
		if w.transfer == t {
			w.signal()
		}
	}
}

// setError makes the poller abort the group, unless err is nil.
func (e *Engine) setError(err error) {
	if err != nil && e.err == nil {
		e.err = err
		e.wakePoller()
	}
}

func (e *Engine) wakePoller() {
	if e.blocked {
		e.woken = true
		for _, r := range e.routes {
			r.tr.Wake()
		}
	}
}

// await waits until t has completed or ctx is done, and reports whether t has completed.
func (e *Engine) await(ctx context.Context, t *Transfer) bool {
	for t.remaining > 0 && ctx.Err() == nil {
		if e.polling {
			e.sleep(ctx, t)
		} else {
			e.drive(ctx, func() bool { return t.remaining > 0 && ctx.Err() == nil })
		}
	}
	e.ensurePoller()
	return t.remaining == 0
}

// sleep waits until t has completed, the poller has quit or ctx is done. It may return early.
func (e *Engine) sleep(ctx context.Context, t *Transfer) {
	w := e.freeWaiters.get()
	w.transfer = t
	if w.wake == nil {
		w.wake = make(chan struct{}, 1)
	}
	e.waiters = append(e.waiters, w)
	if e.background {
		e.wakePoller()
	}
	e.mu.Unlock()
	select {
	case <-w.wake:
	case <-ctx.Done():
	}
	e.mu.Lock()
	i := slices.Index(e.waiters, w)
	e.waiters, w.transfer = slices.Delete(e.waiters, i, i+1), nil
	e.freeWaiters.put(w)
}

// ensurePoller arranges for a poller if transfers are incomplete.
func (e *Engine) ensurePoller() {
	switch {
	case e.pending == 0 || e.polling:
	case len(e.waiters) > 0:
		e.waiters[0].signal()
	case e.timer == nil:
		e.armed, e.timer = true, time.AfterFunc(backgroundDelay, e.driveInBackground)
	case !e.armed:
		e.armed = true
		e.timer.Reset(backgroundDelay)
	}
}

func (e *Engine) driveInBackground() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.armed = false
	if !e.polling {
		e.background = true
		e.drive(context.Background(), func() bool { return e.pending > 0 && len(e.waiters) == 0 })
		e.background = false
		e.ensurePoller()
	}
}

// drive makes progress on all transfers while more returns true.
func (e *Engine) drive(ctx context.Context, more func() bool) {
	e.polling = true
	for more() {
		e.setError(e.cfg.Health.Err())
		if e.err != nil {
			e.fail(ctx)
			break
		}
		progressed := e.step()
		switch {
		case !more() || e.err != nil:
		case progressed || e.claims > 0:
			e.admitOthers()
		default:
			e.block(ctx)
		}
	}
	e.polling = false
}

// admitOthers releases e.mu briefly, and yields if another goroutine depends on this one.
func (e *Engine) admitOthers() {
	yield := e.claims+len(e.waiters) > 0
	e.mu.Unlock()
	if yield {
		runtime.Gosched()
	}
	e.mu.Lock()
}

// block waits for the transports.
func (e *Engine) block(ctx context.Context) {
	if i := slices.IndexFunc(e.active, (*peer).awaited); i >= 0 {
		e.cfg.Health.Progress.SetBatchPeer(e.active[i].rank)
	}
	first, second := e.busyRoutes()
	e.woken = false
	if second != nil && e.spin() {
		return
	}
	e.blocked = true
	e.mu.Unlock()
	var err error
	if second == nil {
		err = first.tr.Wait(ctx)
	} else {
		err = e.dual.wait(ctx, first.tr, second.tr)
	}
	e.mu.Lock()
	e.blocked = false
	if err != nil && ctx.Err() == nil {
		e.setError(err)
	}
}

// claim waits until the caller, which holds e.mu, owns the transports.
func (e *Engine) claim() {
	for e.claims++; e.blocked; e.admitOthers() {
		e.wakePoller()
	}
	e.claims--
}

// step posts requests and handles completions without blocking. It reports whether any request or
// transfer completed.
func (e *Engine) step() (progressed bool) {
	pending := e.pending
	postErr := e.post()
	for _, r := range e.routes {
		if r.messages == 0 {
			continue
		}
		n, err := r.tr.Poll(e.completions)
		for i := 0; i < n && err == nil; i++ {
			err = e.complete(&e.completions[i])
		}
		e.setError(err) // first, because it may explain postErr
		progressed = progressed || n > 0
	}
	e.setError(postErr)
	return progressed || e.pending < pending
}

// fail aborts the group because of e.err and fails all transfers.
func (e *Engine) fail(ctx context.Context) {
	err := e.err
	if errors.Is(err, transport.ErrFault) {
		err = e.cfg.Health.Attribute(transport.ErrFault) // not to the peer of the connection
	}
	e.blocked = true
	e.mu.Unlock()
	err = e.cfg.Health.Fail(ctx, err)
	e.cfg.Network.Disconnect()
	e.mu.Lock()
	e.blocked = false
	e.drain(err)
}

// drain completes all messages with err. The transports must be closed.
func (e *Engine) drain(err error) {
	for _, r := range e.routes {
		for {
			if n, pollErr := r.tr.Poll(e.completions); n == 0 || pollErr != nil {
				break
			}
		}
	}
	for _, p := range e.active {
		for i := range p.streams {
			for s := &p.streams[i]; s.head != nil; {
				e.retire(s, err)
			}
		}
	}
}

// Close fails the remaining transfers and frees all resources. The caller has already closed the
// monitor and disconnected the network.
func (e *Engine) Close() (err error) {
	e.mu.Lock()
	defer e.connecting.Wait()
	defer e.mu.Unlock()
	if e.peers == nil {
		return nil
	}
	e.cancel()
	e.claim()
	e.drain(cmp.Or(e.cfg.Health.Err(), transport.ErrClosed))
	if e.watcher != nil {
		e.watcher.stop()
	}
	if e.timer != nil {
		e.timer.Stop()
	}
	for _, q := range e.queues {
		err = errors.Join(err, q.Stop())
	}
	for _, p := range e.peers {
		if p != nil {
			err = errors.Join(err, p.close())
		}
	}
	e.routes = nil
	return err
}
