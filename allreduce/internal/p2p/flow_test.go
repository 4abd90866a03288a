package p2p_test

import (
	"encoding/binary"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	overhead    = 256 // the charge for a message in addition to its length
	creditLimit = 2 * (maxEager + overhead)
	// perLimit is the number of the longest inline messages that use up the credit.
	perLimit = creditLimit / (maxInline + overhead)
)

// A flood is a sequence of blocking sends with tag 0.
type flood struct {
	*call
	from, to *rank
	n, count int
	data     []byte // message i is data[i:][:n]
	sent     atomic.Int64
}

// flood begins to send count messages of n bytes from one buffer.
func (r *rank) flood(to *rank, n, count int) *flood {
	f := &flood{from: r, to: to, n: n, count: count, data: random(n + count)}
	f.call = async(r.t, func() error {
		src := make([]byte, n)
		for i := range count {
			copy(src, f.data[i:])
			if err := allreduce.Send(r.t.Context(), r.Group, src, to.Rank()); err != nil {
				return err
			}
			f.sent.Add(1)
		}
		return nil
	})
	return f
}

// receiveAll receives and checks the messages of f.
func (f *flood) receiveAll() {
	t := f.t
	t.Helper()
	async(t, func() error {
		dst := make([]byte, f.n)
		for i := range f.count {
			if err := allreduce.Recv(t.Context(), f.to.Group, dst, f.from.Rank()); err != nil {
				return err
			}
			assertSame(t, f.data[i:][:f.n], dst)
		}
		return nil
	}).succeeds()
	f.succeeds()
}

// useUpCredit leaves to with a full credit limit of stored messages, and from with more that wait for credit.
func useUpCredit(from, to *rank) *flood {
	from.t.Helper()
	const unusedTag = 99
	reading := to.startRecv(from.Rank(), unusedTag)
	f := from.flood(to, maxInline, perLimit-1)
	f.succeeds()
	settle()
	require.True(from.t, reading.Cancel())

	for ; f.count < perLimit+10; f.count++ {
		f.data = append(f.data, byte(f.count))
		from.do(send(f.data[f.count:][:f.n], to)).succeeds()
	}
	settle()
	return f
}

func TestSendsAreBufferedFromFirstCall(t *testing.T) {
	const documented = 256 << 10
	for _, n := range []int{0, maxInline} {
		for sender := range 2 {
			withRanks(t, setup{}, func(t *testing.T, ranks []*rank) {
				start := time.Now()
				f := ranks[sender].flood(ranks[1-sender], n, documented/(n+overhead))
				f.succeeds()
				assert.Zero(t, time.Since(start))
				f.receiveAll()
			})
		}
	}
}

// TestBackpressure floods a rank that is idle, or that keeps reading in search of another tag. One credit limit
// may be stored by the receiver, and one buffered by the sender.
func TestBackpressure(t *testing.T) {
	testenv.Long(t)
	for _, n := range []int{0, maxInline, 64 << 10} {
		for _, reading := range []bool{false, true} {
			withPair(t, setup{}, func(t *testing.T, a, b *rank) {
				exchange(a, b, small)
				if reading {
					b.startRecv(anySource, 1)
				}

				limit := 2 * creditLimit / (n + overhead)
				f := a.flood(b, n, limit+10)
				assertPending(t, f.done)
				assert.LessOrEqual(t, int(f.sent.Load()), limit)
				f.receiveAll()
			})
		}
	}
}

func TestWantedTagBehindUsedCredit(t *testing.T) {
	finders := map[string]func(b *rank, m message){
		"Recv":  func(*rank, message) {},
		"Probe": func(b *rank, m message) { b.probe(anySource, 1, m.status).succeeds() },
		"TryProbe": func(b *rank, _ message) {
			_, found := b.tryProbe(0, 1)
			assert.True(b.t, found)
		},
	}
	for name, find := range finders {
		t.Run(name, func(t *testing.T) {
			withPair(t, setup{}, func(_ *testing.T, a, b *rank) {
				f := useUpCredit(a, b)
				for _, n := range protocolSizes {
					a.startSend(b, 2, maxInline)
					m := a.startSend(b, 1, n)
					find(b, m)
					b.startRecv(a.Rank(), 1).gets(m)
				}

				// The messages that were passed over keep their order.
				f.receiveAll()
				for range protocolSizes {
					b.do(tagged(recv(make([]byte, maxInline), a), 2)).succeeds()
				}
			})
		})
	}
}

func TestCreditWrapsAround(t *testing.T) {
	testenv.Long(t)
	withPair(t, setup{}, func(_ *testing.T, a, b *rank) {
		a.flood(b, maxEager, math.MaxUint32/maxEager+10).receiveAll()
		useUpCredit(a, b).receiveAll()
	})
}

// TestFaultyPeer alters the header of an empty message. docs/internals/wire.md has its encoding.
func TestFaultyPeer(t *testing.T) {
	const (
		kind, credit, length, tag, size = 0, 4, 8, 12, 24 // offsets
		announce, clearing, data        = 2, 3, 4         // kinds
	)
	for name, fields := range map[string]map[int]uint32{
		"unknown kind":           {kind: 9},
		"limit out of range":     {kind: math.MaxUint16 << 16},
		"tag out of range":       {tag: math.MaxUint32},
		"size out of range":      {kind: announce, size + 4: math.MaxUint32},
		"length beyond size":     {kind: announce, length: medium + 1, size: medium},
		"missing inline data":    {length: small, size: small},
		"message beyond credit":  {length: creditLimit, size: creditLimit},
		"announce beyond credit": {kind: announce, length: creditLimit + 1, size: 2 * creditLimit},
		"credit never used":      {credit: 1},
		"clear without announce": {kind: clearing, size: 1},
		"data without clear":     {kind: data},
	} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			a.spy.on(postSend, func(header mem.Memory) error {
				for offset, value := range fields {
					binary.LittleEndian.PutUint32(header.Bytes()[offset:], value)
				}
				return nil
			})

			a.do(send(nil, b)).succeeds()
			_, _, err := allreduce.RecvNew[byte](t.Context(), b.Group, math.MaxInt, anySource, anyTag)
			assert.ErrorIs(t, err, transport.ErrProtocol, name)
			assertBlames(t, err, a)
			settle()
		})
	}
}

func TestPeerEndsBeforeAnnouncedData(t *testing.T) {
	const flags, end = 1, 4 // an offset and a bit
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.spy.on(postSend, func(request mem.Memory) error {
			if request.Len() < medium {
				request.Bytes()[flags] |= end
			}
			return nil
		})

		a.startSend(b, 0, large)
		err := b.do(recv(make([]byte, large), a)).result()
		assert.ErrorIs(t, err, allreduce.ErrPeerLeft)
		assertBlames(t, err, a)
		settle()
	})
}
