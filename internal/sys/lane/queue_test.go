package lane

import (
	"bytes"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const ringSize = 64 << 10

// A fixture is a ring and both ends of its queues.
type fixture struct {
	ring    *Ring
	writers []*Writer
	readers []*Reader
}

func newFixture(queues int) *fixture {
	f := new(fixture)
	for range queues {
		entries := make([]byte, Size) // the allocator aligns these sizes to pages
		consumed := new(uint64)
		w := NewWriter(entries, consumed)
		r := NewReader(entries, consumed)
		f.writers = append(f.writers, &w)
		f.readers = append(f.readers, &r)
	}
	f.ring = NewRing(make([]byte, ringSize), f.writers)
	return f
}

// publish passes the fragment of n bytes at offset on a queue that has room.
func (f *fixture) publish(queue, offset, n int) {
	f.writers[queue].Next().Header = [2]uint64{uint64(offset), uint64(n)}
	f.ring.Hold(offset, queue)
	f.writers[queue].Publish()
}

// fragment returns the memory that s describes.
func (f *fixture) fragment(s *Entry) []byte { return f.ring.bytes[s.Header[0]:][:s.Header[1]] }

func TestEntries(t *testing.T) {
	f := newFixture(1)
	w, r := f.writers[0], f.readers[0]

	for pass := range uint64(3) {
		first := pass * EntryCount
		require.NotNil(t, w.Next())
		require.Nil(t, r.Peek(), "an entry that is unpublished, or from the previous pass")
		require.Nil(t, r.Poll(3, true))

		for i := range uint64(EntryCount) {
			w.Next().Header[0] = first + i
			w.Publish()
		}
		require.Nil(t, w.Next(), "an entry of a full queue")
		require.Equal(t, first+EntryCount, w.published)
		require.Equal(t, first+1, w.RoomAt())

		for i := range uint64(EntryCount) {
			offset, value := r.Awaited()
			require.Equal(t, int(i)*EntrySize, offset)
			require.Equal(t, first+i+1, value)
			require.Equal(t, first+i, r.Peek().Header[0])
			require.Same(t, r.Peek(), r.Poll(1, false))

			require.False(t, w.Consumed(value))
			r.Consume()
			require.True(t, w.Consumed(value))
			require.NotNil(t, w.Next())
		}
	}
}

// Readers that lag by random amounts find their fragments intact, and Reserve keeps its guarantee.
func TestRingReclamation(t *testing.T) {
	t.Run("cyclic", func(t *testing.T) { testRingReclamation(t, false) })
	t.Run("compact", func(t *testing.T) { testRingReclamation(t, true) })
}

func testRingReclamation(t *testing.T, compact bool) {
	const queues = 3
	f := newFixture(queues)
	f.ring.SetCompact(compact)
	rnd := testenv.Rand(t)

	type message struct {
		data    []byte
		readers int
	}
	var unread [queues][]*message
	var history []*message // from the oldest unconsumed one on
	consume := func(queue int) {
		m := unread[queue][0]
		unread[queue] = unread[queue][1:]
		require.True(t, bytes.Equal(m.data, f.fragment(f.readers[queue].Peek())), "a fragment was overwritten")
		f.readers[queue].Consume()
		m.readers--
	}
	inUse := func() (n int) {
		for len(history) > 0 && history[0].readers == 0 {
			history = history[1:]
		}
		for _, m := range history {
			n += WholeLines(len(m.data))
		}
		return n
	}

	refusals := 0
	for number := range 5000 {
		n := 1 + rnd.IntN(ringSize/4>>rnd.IntN(4))
		offset, ok := f.ring.Reserve(n)
		for ; !ok; offset, ok = f.ring.Reserve(n) {
			refusals++
			require.Greater(t, inUse()+WholeLines(n), ringSize/2, "bytes in use when Reserve fails")
			queue, count := f.ring.Blocker()
			require.False(t, f.writers[queue].Consumed(count))
			consume(queue)
		}
		require.Zero(t, offset%CacheLine)

		m := &message{data: pattern(number, n)}
		history = append(history, m)
		f.ring.Fill(offset, m.data, 0)
		subset := 1 + rnd.IntN(1<<queues-1)
		for queue := range queues {
			if subset&(1<<queue) != 0 {
				f.publish(queue, offset, n)
				unread[queue] = append(unread[queue], m)
				m.readers++
			}
		}

		if queue := rnd.IntN(queues); len(unread[queue]) > 0 {
			consume(queue)
		}
	}
	assert.NotZero(t, refusals)
}

// Concurrent readers see whole fragments with either kind of store.
func TestConcurrentReaders(t *testing.T) {
	const queues = 2
	messages := 1000
	if testing.Short() {
		messages = 200
	}
	length := func(number int) int { return 1 + number*977%(ringSize/4) }

	for name, ticks := range map[string]int{"near": nearTicks, "far": farTicks} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(queues)
			f.ring.clock = newFakeMachine(ticks).clock()
			f.ring.nonTemporal = true

			var readers sync.WaitGroup
			defer readers.Wait()
			for _, r := range f.readers {
				readers.Go(func() {
					for number := range messages {
						for r.Poll(100, true) == nil {
							runtime.Gosched()
						}
						assert.True(t, bytes.Equal(pattern(number, length(number)), f.fragment(r.Peek())), "message %d", number)
						r.Consume()
					}
				})
			}

			for number := range messages {
				n := length(number)
				offset, ok := f.ring.Reserve(n)
				for ; !ok; offset, ok = f.ring.Reserve(n) {
					runtime.Gosched()
				}
				f.ring.Fill(offset, pattern(number, n), 0)
				for queue, w := range f.writers {
					for w.Next() == nil {
						runtime.Gosched()
					}
					f.publish(queue, offset, n)
				}
			}
		})
	}
}

// TestFragmentOutlivesConsumption checks the promise of IsCompact with fragments of random sizes.
func TestFragmentOutlivesConsumption(t *testing.T) {
	random := testenv.Rand(t)
	ring := newFixture(1).ring
	type fragment struct{ offset, size int }

	var recent []fragment
	total := 0
	for range 10_000 {
		size := WholeLines(1 + random.IntN(ring.Size()/4))
		offset, ok := ring.Reserve(size) // nothing is held, as if the reader were infinitely fast
		require.True(t, ok)

		total += size
		for total > ring.Size()*3/4 {
			total -= recent[0].size
			recent = recent[1:]
		}
		for _, f := range recent {
			require.False(t, offset < f.offset+f.size && f.offset < offset+size, "%d bytes at %d overwrite %+v", size, offset, f)
		}
		recent = append(recent, fragment{offset: offset, size: size})
	}
}

// A compact ring whose reader keeps up touches little of its memory.
func TestRingStaysInCache(t *testing.T) {
	const size, fragment = 1 << 20, 1 << 10
	f := newFixture(1)
	f.ring = NewRing(make([]byte, size), f.writers)
	f.ring.SetCompact(true)

	offsets := map[int]bool{}
	for i := range 2 * size / fragment {
		offset, ok := f.ring.Reserve(fragment)
		require.True(t, ok)
		offsets[offset] = true
		f.publish(0, offset, fragment)
		if i > 0 { // the reader is one fragment behind
			f.readers[0].Consume()
		}
	}
	assert.LessOrEqual(t, len(offsets)*fragment, 2*(skipInterval+fragment))
}

// The record of a fragment that crosses the middle of the ring is in the first half.
func TestSkipSparesCrossingFragment(t *testing.T) {
	const quarter = ringSize / 4
	f := newFixture(2)
	send := func(queue, n int) (offset int) {
		offset, ok := f.ring.Reserve(n)
		require.True(t, ok)
		f.publish(queue, offset, n)
		if queue == 0 { // the other reader is late
			f.readers[0].Consume()
		}
		return offset
	}

	send(0, quarter)
	send(0, quarter-CacheLine)
	crossing := send(1, quarter)
	send(0, quarter)
	require.Zero(t, send(0, 2*CacheLine), "offset in the second pass")

	f.ring.SetCompact(true)
	assert.Less(t, send(0, CacheLine), crossing)
}
