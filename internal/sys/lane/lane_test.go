package lane

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"reflect"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

var testGeometry = Geometry{SlotSize: minSlotSize, SmallBlocks: 6, LargeBlocks: 4, LargeBlock: 2 * pageSize}

// pattern returns the contents of the message with the given number.
func pattern(number, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(number + i + i>>8)
	}
	return b
}

// A mesh connects each of some ranks to all others.
type mesh struct {
	pools []*Pool
	lanes [][]Lane // by rank and peer
}

func newMesh(g Geometry, ranks int) *mesh {
	alloc := func(n int) []byte {
		b := make([]byte, n+pageSize)
		return b[-mem.Bytes(b).Address()%pageSize:][:n]
	}
	memory := make([][]byte, ranks)
	ends := make([][]byte, ranks*ranks)
	for i := range memory {
		memory[i] = alloc(g.PoolSize())
	}
	for i := range ends {
		ends[i] = alloc(g.EndSize())
	}

	m := new(mesh)
	for rank := range ranks {
		pool := NewPool(g, memory, rank)
		lanes := make([]Lane, ranks)
		for peer := range ranks {
			pool.Connect(&lanes[peer], ends[rank*ranks+peer], ends[peer*ranks+rank])
		}
		m.pools = append(m.pools, pool)
		m.lanes = append(m.lanes, lanes)
	}
	return m
}

// send sends data from a rank to some peers, and reports whether there was room.
func (m *mesh) send(from int, label uint64, data []byte, to ...int) bool {
	lanes := m.lanes[from]
	for _, peer := range to {
		if !lanes[peer].HasRoom() {
			return false
		}
	}

	isInline := len(data) <= lanes[0].MaxInline()
	if !isInline && !lanes[to[0]].Stage(data, len(to)) {
		return false
	}
	for _, peer := range to {
		if isInline {
			lanes[peer].SendInline(label, nil, data)
		} else {
			lanes[peer].SendStaged(label, nil)
		}
	}
	return true
}

// receive returns a copy of the next piece on l, if it has arrived.
func receive(l *Lane) (label uint64, data []byte, ok bool) {
	s := l.Poll(1, l.MaxInline())
	if s == nil {
		return 0, nil, false
	}

	defer l.Consume()
	if s.Form() == Staged {
		return s.Label, bytes.Clone(l.Piece(s)), true
	}
	return s.Label, bytes.Clone(s.Inline()), true
}

func TestInline(t *testing.T) {
	for _, ranks := range []int{2, 16, 64} {
		g := testGeometry
		g.SlotSize = SlotSizeFor(ranks)
		m := newMesh(g, 2)
		out, in := &m.lanes[0][1], &m.lanes[1][0]

		for length := range out.MaxInline() + 1 {
			want := pattern(length, length)
			split := min(length, length%(MaxNote+1))
			require.Nil(t, in.Peek())
			require.True(t, out.HasRoom())
			out.SendInline(uint64(length), want[:split], want[split:])

			label, got, ok := receive(in)
			require.True(t, ok)
			require.EqualValues(t, length, label)
			require.True(t, bytes.Equal(want, got), "%d bytes", length)
		}
	}
}

func TestFullLane(t *testing.T) {
	m := newMesh(testGeometry, 2)
	out, in := &m.lanes[0][1], &m.lanes[1][0]
	for range SlotCount {
		require.True(t, m.send(0, 0, nil, 1))
	}
	assert.False(t, out.HasRoom())
	assert.EqualValues(t, 1, out.RoomAt())

	in.Consume()
	assert.True(t, out.HasRoom())
}

func TestLoanFitsInSlot(t *testing.T) {
	assert.LessOrEqual(t, int(reflect.TypeFor[Loan]().Size()), minSlotSize-slotHeaderSize)
	assert.LessOrEqual(t, int(reflect.TypeFor[counters]().Size()), countersSize)
}

// A block stays in use until all its readers have consumed it, and Blocker names the reader of the oldest piece.
func TestBlocker(t *testing.T) {
	m := newMesh(testGeometry, 3)
	data := pattern(0, testGeometry.LargeBlock)
	require.True(t, m.send(0, 0, pattern(0, SmallBlock), 2), "a piece of the other class")
	require.True(t, m.send(0, 0, data, 1, 2))
	for range testGeometry.LargeBlocks - 1 {
		require.True(t, m.send(0, 0, data, 1))
	}

	m.lanes[1][0].Consume()
	m.lanes[2][0].Consume()
	require.False(t, m.send(0, 0, data, 1))
	index, count := m.pools[0].Blocker(len(data))
	assert.Equal(t, 2, index)
	assert.EqualValues(t, 2, count)

	m.lanes[2][0].Consume()
	assert.True(t, m.send(0, 0, data, 1))
}

func TestExchange(t *testing.T) {
	data := pattern(0, SmallBlock)
	blocksUsed := func(bothWays bool) int {
		m := newMesh(testGeometry, 2)
		used := map[blockID]bool{}
		pass := func(from, to int) {
			require.True(t, m.send(from, 0, data, to))
			used[m.pools[from].staged.id] = true
			m.lanes[to][from].Consume()
		}
		for range 100 {
			pass(0, 1)
			if bothWays {
				pass(1, 0)
			}
		}
		return len(used)
	}

	assert.Equal(t, testGeometry.SmallBlocks, blocksUsed(false), "one way")
	assert.LessOrEqual(t, blocksUsed(true), 2, "both ways")
}

func TestCrowdedPoolReusesBlocks(t *testing.T) {
	m := newMesh(testGeometry, 2)
	m.pools[0].SetCrowded(true)

	used := map[blockID]bool{}
	for range 100 {
		require.True(t, m.send(0, 0, pattern(0, testGeometry.LargeBlock), 1))
		used[m.pools[0].staged.id] = true
		m.lanes[1][0].Consume()
	}
	assert.Len(t, used, 2, "the block that is being read, and the next")
}

// Ranks send pieces of random lengths to random peers. Each piece arrives intact, and no block is lost or duplicated.
func TestRandomTraffic(t *testing.T) {
	const (
		ranks  = 3
		rounds = 3000
	)
	seed := testenv.Seed(t)
	m := newMesh(testGeometry, ranks)

	// All ranks draw the same plan, so each knows how many pieces it will get.
	type piece struct {
		length int
		to     []int
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	var plans [ranks][]piece
	var expected [ranks]int
	for from := range plans {
		for range rounds {
			p := piece{length: rng.IntN(testGeometry.LargeBlock+1) >> rng.IntN(6), to: rng.Perm(ranks)[:1+rng.IntN(4)/3]}
			plans[from] = append(plans[from], p)
			for _, peer := range p.to {
				expected[peer]++
			}
		}
	}

	var wg sync.WaitGroup
	for rank, plan := range plans {
		m.pools[rank].SetCrowded(rank == 0)
		wg.Go(func() {
			for sent, received := 0, 0; sent < len(plan) || received < expected[rank]; runtime.Gosched() {
				if sent < len(plan) && m.send(rank, uint64(sent), pattern(sent, plan[sent].length), plan[sent].to...) {
					sent++
				}
				for peer := range ranks {
					if label, got, ok := receive(&m.lanes[rank][peer]); ok {
						received++
						assert.True(t, bytes.Equal(pattern(int(label), plans[peer][label].length), got), "piece %d of rank %d", label, peer)
					}
				}
			}
		})
	}
	wg.Wait()

	owned := map[blockID]bool{}
	for _, p := range m.pools {
		p.reclaim()
		for k := range p.classes {
			c := &p.classes[k]
			require.EqualValues(t, c.count, c.len)
			for c.len > 0 {
				owned[c.popFirst().id] = true
			}
		}
	}
	assert.Len(t, owned, ranks*(testGeometry.SmallBlocks+testGeometry.LargeBlocks))
}

// Whatever a faulty peer writes to its end, this end does not panic.
func FuzzFaultyPeer(f *testing.F) {
	f.Add(uint64(1<<passShift|exchangeable|1<<formShift), uint64(1<<32), uint64(1), uint16(0))
	f.Add(^uint64(0), ^uint64(0), ^uint64(0), ^uint16(0))
	f.Fuzz(func(t *testing.T, state, ref, consumed uint64, given uint16) {
		m := newMesh(testGeometry, 2)
		own, faulty := &m.lanes[0][1], &m.lanes[1][0]
		data := pattern(0, SmallBlock)
		require.True(t, m.send(0, 0, data, 1))

		s := faulty.out.at(0)
		s.state = state
		binary.LittleEndian.PutUint64(s.data[MaxNote:], ref)
		faulty.own.consumed = consumed
		faulty.own.given[0] = blockID(given)

		_, got, _ := receive(own)
		assert.LessOrEqual(t, len(got), testGeometry.LargeBlock)
		for range SlotCount {
			m.send(0, 0, data, 1)
		}
	})
}
