// Package shmqueue passes messages through memory that two processes share, without locks or system calls.
//
// A queue has one [Writer] and one [Reader]. It consists of [SlotCount] slots in the writer's memory, which
// are used cyclically, and of a counter in the reader's memory. Each of them has a single writer:
//
//	            Writer.Publish stores the slot's number
//	      ---------------------------------------------->
//	free                                                  published
//	      <----------------------------------------------
//	            Reader.Consume stores the counter
//
// The reader polls the slot itself, so a message that fits in it takes one transfer between caches. A longer
// one lies in the writer's [Ring], which several queues may share, and its slot says where.
//
// Nothing in this package blocks. Publish and Consume order all earlier accesses before their store, but
// not the store before later loads. Call [Fence] before checking whether the other end is asleep.
package shmqueue

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/prefetch"
)

const (
	// CacheLine is the size of a cache line in bytes.
	CacheLine = 64
	// SlotSize is the size of a slot in bytes. CPUs tend to fetch cache lines in aligned pairs.
	SlotSize = 2 * CacheLine
	// MaxInline is the size of Slot.Data in bytes.
	MaxInline = SlotSize - 24
	// ShortInline is the part of Slot.Data that lies in the first cache line.
	ShortInline = MaxInline - CacheLine
	// SlotCount is the number of slots of a queue.
	SlotCount = 64
	// Size is the size in bytes of the slots of a queue.
	Size = SlotCount * SlotSize
)

// A Slot holds or describes one message. The user of the queue defines the meaning of Header and Data.
type Slot struct {
	// number is the position of the message on the queue, counting from 1. Until a slot is published, it has
	// the number from the previous pass, so nobody needs to clear it.
	number uint64
	Header [2]uint64
	Data   [MaxInline]byte
}

// A Writer is the sending end of a queue. It is not safe for concurrent use.
type Writer struct {
	slots     *[SlotCount]Slot
	consumed  *uint64 // the reader's counter
	published uint64

	// acknowledged is the value that consumed had when it was last read. The reader keeps writing its
	// counter, so reading it usually misses the cache. An old value is safe until the room runs out.
	acknowledged uint64
}

// NewWriter returns the sending end of a queue. slots has Size bytes and is aligned to SlotSize, and consumed
// is the reader's counter. Both must be zero when the first end starts to use them.
//
// [Ring.Fill] times loads of the counter. The writer should therefore not poll any other word in the same
// SlotSize bytes, or a far reader would seem near.
func NewWriter(slots []byte, consumed *uint64) Writer {
	return Writer{slots: slotsOf(slots), consumed: consumed}
}

// Next returns the slot for the next message, or nil if the queue is full. Only Publish uses the slot up.
func (w *Writer) Next() *Slot {
	if !w.HasRoom() {
		return nil
	}
	return w.Slot()
}

// HasRoom reports whether the queue has a free slot.
func (w *Writer) HasRoom() bool {
	return w.published-w.acknowledged < SlotCount || w.Consumed(w.RoomAt())
}

// Slot is like Next for a queue that is known to have room.
func (w *Writer) Slot() *Slot { return &w.slots[w.published%SlotCount] }

// RoomAt returns the value of the reader's counter at which a full queue has room again.
func (w *Writer) RoomAt() uint64 { return w.published - SlotCount + 1 }

// Publish passes the slot that Next has returned to the reader.
func (w *Writer) Publish() {
	s := w.Slot()
	w.published++
	StoreRelease(&s.number, w.published)

	// Claim the cache lines of a later message. Skip the next slot, because the reader is about to poll it
	// and would take them back.
	prefetch.WritePair(&w.slots[(w.published+1)%SlotCount].number)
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
	slots    *[SlotCount]Slot
	consumed *uint64
	count    uint64 // a private copy of *consumed
}

// NewReader returns the receiving end of a queue. The arguments are the same memory as for [NewWriter].
func NewReader(slots []byte, consumed *uint64) Reader {
	return Reader{slots: slotsOf(slots), consumed: consumed}
}

// Peek returns the slot of the next message, or nil if it has not been published.
func (r *Reader) Peek() *Slot {
	s := &r.slots[r.count%SlotCount]
	if atomic.LoadUint64(&s.number) <= r.count {
		return nil
	}
	return s
}

// Poll is like Peek, but tries up to the given number of times. If long is set, it prefetches the second
// cache line of the slot, so that both lines are transferred in parallel.
func (r *Reader) Poll(polls int, long bool) *Slot {
	s := &r.slots[r.count%SlotCount]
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

// Awaited describes the word that announces the next message: its byte offset in the slots, and the value
// that it will reach.
func (r *Reader) Awaited() (offset int, value uint64) {
	return int(r.count%SlotCount) * SlotSize, r.count + 1
}

// Consume returns the slot from Peek or Poll, and the memory that it describes, to the writer, which may
// overwrite them at once.
func (r *Reader) Consume() {
	r.count++
	StoreRelease(r.consumed, r.count)
}
