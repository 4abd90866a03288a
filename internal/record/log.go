// Package record keeps the log of operations. The engines that run collectives and messages write it. The
// watchdog, Close, the flight recorder and observers read it.
//
// Each group has a [Log] with its running and latest operations. The logs of a process add their times and
// counts to one [Ledger], which divides the time of the process into computing, transferring and waiting.
//
// The package uses these terms:
//
//   - An operation is timed if the clock is read at its start and its end. Most small operations are not,
//     because that would be a measurable part of their latency.
//   - A stall is a period in which an operation cannot progress until another rank does something.
//   - A [Wait] stands for something in which goroutines of the application block, such as the collectives of
//     a group.
//   - A span is the time that one part of a collective's data spends in one stage, such as being sent.
//   - A tally holds the total calls and bytes of one kind of operation; see [observe.Tally].
package record

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/observe"
)

// A Log holds the operations of one rank's group. It is safe for concurrent use, except that collectives must
// not overlap. The zero value is empty, and Open must precede the first operation.
type Log struct {
	// Tracer times the parts of the running collective.
	Tracer Tracer

	// These fields are set by Open.
	group    *observe.Group
	observer observe.Observer // may be nil
	ledger   *Ledger
	traffic  *traffic
	isOpen   atomic.Bool // lets the methods that answer other ranks' queries run even before Open

	collectives collectives
	counters    counters
	awaited     awaitedMessage
	control     controlLog

	messagesMu sync.Locker // guards messages; see GuardMessages
	messages   ring[message]
}

// Open connects l to the ledger of its process, and begins the events for observer, which may be nil.
func (l *Log) Open(group observe.Group, ledger *Ledger, observer observe.Observer) {
	l.group = &group
	l.observer = observer
	l.ledger = ledger
	l.traffic = ledger.trafficOf(&group)
	l.collectives.wait.log = l
	l.collectives.ctx = context.Background()
	if l.messagesMu == nil {
		l.messagesMu = new(sync.Mutex)
	}
	l.isOpen.Store(true)

	if observer != nil && observer.WantsSpans() {
		l.Tracer.Subscriber = func(span observe.Span) {
			l.emit(l.collectives.ctx, observe.Event{Kind: observe.SpanEnded, Span: span})
		}
	}
	l.emit(context.Background(), observe.Event{Kind: observe.GroupOpened, Accountant: ledger})
}

// Aborted tells the observer that the group has failed.
func (l *Log) Aborted(cause error) {
	l.emit(context.Background(), observe.Event{Kind: observe.GroupAborted, Err: cause})
}

// Close completes the totals and ends the events. No collective or message may be running.
func (l *Log) Close() {
	l.control.close()
	l.flushCounters()
	l.emit(context.Background(), observe.Event{Kind: observe.GroupClosed})
}

// emit passes e to the observer. The caller holds no lock of l, because the observer may read it.
func (l *Log) emit(ctx context.Context, e observe.Event) {
	if l.observer != nil {
		e.Group = l.group
		l.observer.Observe(ctx, e)
	}
}

// Operation returns the name and the sequence number of the running collective. If there is none, it
// describes the message for which a caller is waiting. If there is neither, it returns "" and 0.
func (l *Log) Operation() (name string, seq uint64) {
	if call := l.Call(l.Running()); call != nil {
		return CallName(call), call.Seq
	}
	if l.awaited.isWaiting() {
		return messagesName, atomic.LoadUint64(&l.awaited.seq)
	}
	return "", 0
}

// WaitingFor returns the rank for which the operation that [Log.Operation] describes is waiting, or -1.
func (l *Log) WaitingFor() int {
	if l.awaited.isWaiting() && l.Running() == 0 {
		return l.MessagePeer()
	}
	return l.CollectivePeer()
}

// CollectiveAwaited reports whether the application is waiting for the running collective. That is always
// true of a blocking call. A started collective, however, can run while the application does something else.
func (l *Log) CollectiveAwaited() bool {
	c := &l.collectives
	return l.isOpen.Load() && (!c.isOnWorker() || c.wait.awaitedSince() != 0)
}

// SinceStart returns the time since the first timed collective began, of those from sequence number first to the
// latest. For a small collective, which is timed only once it has to wait, the time counts from its first wait. The
// result is 0 if none of them has been timed.
func (l *Log) SinceStart(first uint64) time.Duration {
	latest := l.Begun()
	if latest > RingSize { // older entries may have been reused
		first = max(first, latest-RingSize)
	}

	for seq := min(first, latest); seq <= latest; seq++ {
		if start := atomic.LoadUint64(&l.collectives.entries[seq%entryCount].start); start != 0 {
			return observe.Now().Sub(observe.Time(start))
		}
	}
	return 0
}

// SinceLastCall returns the time since the process last began or ended a call that had to wait, in any group. The
// end of a [Watch] counts too, because the program may have been blocked on the channel until then.
func (l *Log) SinceLastCall() time.Duration {
	if !l.isOpen.Load() {
		return 0
	}

	l.ledger.mu.Lock()
	defer l.ledger.mu.Unlock()
	return observe.Now().Sub(max(l.ledger.lastEvent, l.ledger.watchEnded))
}

// RunningControl returns the names of the running control operations.
func (l *Log) RunningControl() (names []string) {
	c := &l.control
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, o := range c.running {
		names = append(names, o.Name)
	}
	return names
}

// maxWaits limits how many other processes the account in a record lists as having been waited for. Without a
// limit, the records of a job would grow with the square of its size.
const maxWaits = 32

// Record returns the account, the running collective, the control operations, and the latest operations and
// spans, at most limit of each. describe formats observe.Operation.Call.
func (l *Log) Record(limit int, describe func(wire.Fingerprint) string) *observe.Record {
	r := &observe.Record{Group: *l.group, Control: l.control.latest(), Account: l.ledger.Account()}
	r.Account.Total.Truncate(maxWaits)
	r.Account.Recent.Truncate(maxWaits)

	spans := l.Tracer.latestMessages()
	r.Spans = spans[max(len(spans)-limit, 0):]
	r.SpansDropped = len(spans) >= min(limit+1, RingSize)

	l.addCollectives(r, describe)
	r.Operations = l.withMessages(r.Operations)
	r.DropOperations(max(len(r.Operations)-limit, 0))
	return r
}
