package record

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/observe"
)

// A message is a completed send, receive or probe.
type message struct {
	follows uint64 // the number of collectives that had completed
	untimed untimedMessage
	timed   observe.Operation // valid if untimed.seq is 0
}

// An untimedMessage is a send or receive in fewer words than an observe.Operation, which takes long to write.
type untimedMessage struct {
	seq         uint64
	peer, bytes int
	isSend      bool
}

func (m *message) operation() observe.Operation {
	u := &m.untimed
	if u.seq == 0 {
		return m.timed
	}

	o := observe.Operation{Name: observe.Recv, Seq: u.seq, Peer: u.peer, Bytes: u.bytes}
	if u.isSend {
		o.Name = observe.Send
	}
	return o
}

// GuardMessages sets the lock that guards the log of messages. The engine for messages passes its own lock,
// which it already holds whenever a message ends. GuardMessages must be called before Open.
func (l *Log) GuardMessages(mu sync.Locker) { l.messagesMu = mu }

// Observed reports whether the group has an observer. If it has, even the shortest message must be timed and
// must emit events. Callers must not use the result to change how data moves.
func (l *Log) Observed() bool { return l.observer != nil }

// BeginMessage records the start of a send, a receive or a probe.
func (l *Log) BeginMessage(ctx context.Context, o observe.Operation) {
	if l.Observed() {
		l.emit(ctx, observe.Event{Kind: observe.OperationStarted, Operation: o})
	}
}

// EndMessage records that o, whose End is set, has ended with err. The caller holds the lock of GuardMessages.
func (l *Log) EndMessage(ctx context.Context, o observe.Operation, err error) {
	o.Failed = err != nil
	m := l.nextMessage()
	m.untimed.seq = 0
	m.timed = o

	if l.Observed() {
		l.emit(ctx, observe.Event{Kind: observe.OperationEnded, Operation: o, Err: err})
	}
}

// AddUntimedMessage is like CountMessage and EndMessage for an eager message of a blocking call that has succeeded too
// quickly to be timed. It has no events. seq counts from 1.
func (l *Log) AddUntimedMessage(isSend bool, seq uint64, peer, bytes int) {
	l.nextMessage().untimed = untimedMessage{seq: seq, peer: peer, bytes: bytes, isSend: isSend}
	l.CountMessage(isSend, peer, bytes, Mode{Eager: true}, 0)
}

// nextMessage returns the place for the next message, whose contents are stale.
func (l *Log) nextMessage() *message {
	m := l.messages.next()
	m.follows = l.collectives.state().completed()
	return m
}

// withMessages returns collectives and the latest messages in the order of their completion.
func (l *Log) withMessages(collectives []observe.Operation) (all []observe.Operation) {
	l.messagesMu.Lock()
	messages := l.messages.all()
	l.messagesMu.Unlock()

	for _, m := range messages {
		for len(collectives) > 0 && collectives[0].Seq <= m.follows {
			all = append(all, collectives[0])
			collectives = collectives[1:]
		}
		all = append(all, m.operation())
	}
	return append(all, collectives...)
}

// awaitedMessage is the message for which a caller has most recently waited. Its fields are accessed atomically.
type awaitedMessage struct {
	_       align64
	waiting uint64 // 1 while any caller waits
	peer    uint64 // one more than the rank, so that zero means none
	seq     uint64
}

func (a *awaitedMessage) isWaiting() bool { return atomic.LoadUint64(&a.waiting) != 0 }

// AwaitMessage records that a caller waits for message number seq to or from rank. If the message may come
// from any rank, rank is -1 and seq is 0. Calls of AwaitMessage and EndMessageWait must not overlap.
func (l *Log) AwaitMessage(rank int, seq uint64) {
	store(&l.awaited.seq, seq)
	store(&l.awaited.peer, uint64(rank+1))
	store(&l.awaited.waiting, 1)
}

// EndMessageWait records that no caller waits for a message any more.
func (l *Log) EndMessageWait() { store(&l.awaited.waiting, 0) }

// MessagePeer returns the latest rank of AwaitMessage, or -1.
func (l *Log) MessagePeer() int { return int(atomic.LoadUint64(&l.awaited.peer)) - 1 }
