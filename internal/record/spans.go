package record

import (
	"cmp"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/observe"
)

const (
	// MinTimed is the size in bytes from which messages and collectives are always timed. For smaller
	// ones, reading the clock would be a measurable part of the latency.
	MinTimed = 4 << 10
	// maxOpenMessages limits the concurrent messages per direction that are timed without a subscriber.
	maxOpenMessages = 32
)

// noPeer is the Peer of a span that involves no other rank.
const noPeer = -1

// A Tracer records the spans of collectives, for the goroutine that runs them. A nil Tracer records none.
//
// With a Subscriber, it records every span. Without one, it times only the messages of at least
// MinTimed bytes, and keeps the latest for records.
type Tracer struct {
	// Subscriber, if not nil, receives all spans.
	Subscriber func(observe.Span)

	seq      uint64                         // of the running collective
	open     [observe.StageCount][]openSpan // by stage, oldest first
	counters map[messageClass]*messageCounter

	mu       sync.Mutex // guards messages
	messages ring[observe.Span]
	parent   *Tracer // if not nil, the spans go to parent.messages instead
}

// TraceAhead prepares t to record the spans of a started collective that makes progress while an earlier one
// is still running. That earlier collective is using l.Tracer, so the later one needs a Tracer of its own,
// which delivers its spans to the same places. seq holds the low 32 bits of the collective's sequence number.
func (l *Log) TraceAhead(t *Tracer, seq uint32) {
	latest := l.Tracer.seq
	t.seq = latest + uint64(seq-uint32(latest))
	t.Subscriber = l.Tracer.Subscriber
	t.parent = &l.Tracer
}

// An openSpan is a span that has not ended. Its id is unique within its stage.
type openSpan struct {
	id uint64
	observe.Span
}

// A messageClass is a sequence of messages that are numbered together. Sender and receiver number them alike,
// so that the span of a send can be matched with that of its receive. Small messages are numbered separately,
// because only a rank with a Subscriber sees them. Otherwise, two ranks of which only one has a Subscriber
// would give different numbers to the same large message.
type messageClass struct {
	peer  int
	stage observe.Stage
	small bool
}

// A messageCounter numbers the messages of one class within a collective.
type messageCounter struct {
	seq  uint64 // of that collective
	next int
}

// Begin opens a span for a sub-chunk of n bytes.
func (t *Tracer) Begin(s observe.Stage, id uint64, n int) {
	if t != nil && t.Subscriber != nil {
		t.begin(s, id, noPeer, n)
	}
}

// BeginPeer is like Begin for a stage that involves a peer.
func (t *Tracer) BeginPeer(s observe.Stage, id uint64, peer, n int) {
	if t != nil && (n >= MinTimed || t.Subscriber != nil) {
		t.begin(s, id, peer, n)
	}
}

func (t *Tracer) begin(s observe.Stage, id uint64, peer, n int) {
	// Number a message even if it is dropped below, so that the later ones still match the peer's.
	span := observe.Span{Seq: t.seq, Stage: s, Peer: peer, Bytes: n}
	if peer >= 0 {
		span.Index = t.nextIndex(messageClass{peer: peer, stage: s, small: n < MinTimed})
	}

	if t.open[s] == nil {
		t.open[s] = make([]openSpan, 0, maxOpenMessages)
	}
	if t.Subscriber == nil && len(t.open[s]) >= maxOpenMessages {
		return
	}
	span.Start = observe.Now()
	t.open[s] = append(t.open[s], openSpan{id, span})
}

// nextIndex returns the number of the next message of class. Each collective starts at 0.
func (t *Tracer) nextIndex(class messageClass) int {
	counter := t.counters[class]
	if counter == nil {
		if t.counters == nil {
			t.counters = map[messageClass]*messageCounter{}
		}
		counter = new(messageCounter)
		t.counters[class] = counter
	}

	if counter.seq != t.seq {
		*counter = messageCounter{seq: t.seq}
	}
	index := counter.next
	counter.next++
	return index
}

// End closes the span with the given id, if it is open.
func (t *Tracer) End(s observe.Stage, id uint64) {
	if t != nil && len(t.open[s]) > 0 {
		t.end(s, id)
	}
}

func (t *Tracer) end(s observe.Stage, id uint64) {
	i := slices.IndexFunc(t.open[s], func(o openSpan) bool { return o.id == id })
	if i < 0 {
		return
	}
	span := t.open[s][i].Span
	span.End = observe.Now()
	t.open[s] = slices.Delete(t.open[s], i, i+1)

	isLargeMessage := span.Peer >= 0 && span.Bytes >= MinTimed
	if isLargeMessage {
		keeper := cmp.Or(t.parent, t)
		keeper.mu.Lock()
		*keeper.messages.next() = span
		keeper.mu.Unlock()
	}
	if t.Subscriber != nil {
		t.Subscriber(span)
	}
}

// endAll closes the spans of a collective that returns while its GPU is still working.
func (t *Tracer) endAll() {
	for stage := range t.open {
		for len(t.open[stage]) > 0 {
			t.end(observe.Stage(stage), t.open[stage][0].id)
		}
	}
}

// latestMessages returns the latest spans of messages of at least MinTimed bytes. Any goroutine may call it.
func (t *Tracer) latestMessages() observe.Spans {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.messages.all()
}
