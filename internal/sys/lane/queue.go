package lane

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/prefetch"
)

const (
	// EntrySize is the size of an entry in bytes. CPUs tend to fetch cache lines in aligned pairs.
	EntrySize = 2 * CacheLine
	// MaxInline is the size of Entry.Data in bytes.
	MaxInline = EntrySize - 24
	// ShortInline is the part of Entry.Data that lies in the first cache line.
	ShortInline = MaxInline - CacheLine
	// EntryCount is the number of entries of a queue.
	EntryCount = 64
	// Size is the size in bytes of the entries of a queue.
	Size = EntryCount * EntrySize
)

// An Entry holds or describes one message. The user of the queue defines the meaning of Header and Data.
type Entry struct {
	// number is the position of the message on the queue, counting from 1. Until an entry is published, it has
	// the number from the previous pass, so nobody needs to clear it.
	number uint64
	Header [2]uint64
	Data   [MaxInline]byte
}

// A Writer is the sending end of a queue. It is not safe for concurrent use.
type Writer struct {
	entries   *[EntryCount]Entry
	consumed  *uint64 // the reader's counter
	published uint64

	// acknowledged is the value that consumed had when it was last read. The reader keeps writing its counter, so
	// reading it usually misses the cache. The writer therefore reads it again only when the old value leaves no
	// room.
	acknowledged uint64
}

// NewWriter returns the sending end of a queue. entries has Size bytes and is aligned to EntrySize, and consumed
// is the reader's counter. Both must be zero when the first end starts to use them.
//
// [Ring.Fill] times loads of the counter to find out whether the reader shares a cache with the writer. The
// writer should therefore not poll any other word in the same EntrySize bytes. That would bring the counter
// into its own cache, so that every reader would seem to share one.
func NewWriter(entries []byte, consumed *uint64) Writer {
	return Writer{entries: entriesOf(entries), consumed: consumed}
}

// Next returns the entry for the next message, or nil if the queue is full. Only Publish uses the entry up.
func (w *Writer) Next() *Entry {
	if !w.HasRoom() {
		return nil
	}
	return w.Entry()
}

// HasRoom reports whether the queue has a free entry.
func (w *Writer) HasRoom() bool {
	return w.published-w.acknowledged < EntryCount || w.Consumed(w.RoomAt())
}

// Entry is like Next for a queue that is known to have room.
func (w *Writer) Entry() *Entry { return &w.entries[w.published%EntryCount] }

// RoomAt returns the value of the reader's counter at which a full queue has room again.
func (w *Writer) RoomAt() uint64 { return w.published - EntryCount + 1 }

// Publish passes the entry that Next has returned to the reader.
func (w *Writer) Publish() {
	s := w.Entry()
	w.published++
	StoreRelease(&s.number, w.published)

	// Prefetch the entry after the next one for writing, so that a later Publish need not wait for its cache
	// lines. Prefetching the next entry would be useless, because the reader is about to poll it and would take
	// the lines back.
	prefetch.WritePair(&w.entries[(w.published+1)%EntryCount].number)
}

// Consumed reports whether the reader has consumed the first n messages.
func (w *Writer) Consumed(n uint64) bool {
	if w.acknowledged < n {
		w.acknowledged = atomic.LoadUint64(w.consumed)
	}
	return w.acknowledged >= n
}

// A Reader is the receiving end of a queue. It is not safe for concurrent use.
type Reader struct {
	entries  *[EntryCount]Entry
	consumed *uint64
	count    uint64 // a private copy of *consumed
}

// NewReader returns the receiving end of a queue. The arguments are the same memory as for [NewWriter].
func NewReader(entries []byte, consumed *uint64) Reader {
	return Reader{entries: entriesOf(entries), consumed: consumed}
}

// Peek returns the entry of the next message, or nil if it has not been published.
func (r *Reader) Peek() *Entry {
	s := &r.entries[r.count%EntryCount]
	if atomic.LoadUint64(&s.number) <= r.count {
		return nil
	}
	return s
}

// Poll is like Peek, but tries up to the given number of times. If long is set, it prefetches the second
// cache line of the entry, so that both lines are transferred in parallel.
func (r *Reader) Poll(polls int, long bool) *Entry {
	s := &r.entries[r.count%EntryCount]
	for range polls {
		if long {
			prefetch.Read(s.lastWord())
		}
		if atomic.LoadUint64(&s.number) > r.count {
			return s
		}
	}
	return nil
}

// Awaited describes the word that announces the next message: its byte offset in the entries, and the value
// that it will reach.
func (r *Reader) Awaited() (offset int, value uint64) {
	return int(r.count%EntryCount) * EntrySize, r.count + 1
}

// Consume returns the entry from Peek or Poll, and the memory that it describes, to the writer, which may
// overwrite them at once.
func (r *Reader) Consume() {
	r.count++
	StoreRelease(r.consumed, r.count)
}
