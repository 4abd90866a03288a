package p2p_test

import (
	"bytes"
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// These tests cover messages between the GPUs of one host. Those of package cuda add separate processes
// and the faults of a driver.

// twoPieces is the length of a message that does not fit in a staging area.
const twoPieces = 4<<20 + 12345

// joinOneHost forms a group whose ranks share memory. It has no spies, because they would hide that.
func joinOneHost(t *testing.T, size int) []*rank {
	network := inproc.NewNetwork(inproc.Config{})
	return join(t, setup{size: size, configure: func(c *allreduce.Config) {
		c.Drivers = []transport.Driver{network}
	}})
}

// TestPeerAccessAllPairs has many messages in flight in all directions, and receives them in reverse order.
func TestPeerAccessAllPairs(t *testing.T) {
	testenv.Long(t)
	gpus := []gpu{newGPU(t), newGPU(t), newGPU(t)}
	ranks := joinOneHost(t, len(gpus))

	type message struct{ src, dst mem.Memory }
	var messages []message
	batches := make([][]allreduce.Request, len(ranks))
	for i, from := range ranks {
		for _, j := range []int{(i + 1) % 3, (i + 2) % 3} {
			sizes := []int{maxEager + 1, maxEager + 1} // the first is registered
			if i == 0 && j == 1 {
				sizes = append(sizes, large, twoPieces)
			}
			for tag, n := range sizes {
				m := message{gpus[i].alloc(n), gpus[j].alloc(n)}
				messages = append(messages, m)
				if tag%2 == 0 {
					from.register(m.src)
				}

				s, r := sendMemory(m.src, ranks[j]), recvMemory(m.dst, from)
				s.Tag, r.Tag = tag, tag
				batches[i] = append(batches[i], s)
				batches[j] = append([]allreduce.Request{r}, batches[j]...)
			}
		}
	}

	for round := range 2 { // the first one tests the patterns
		var calls []*call
		for _, m := range messages {
			copy(gpus[0].Host(m.src), random(m.src.Len()))
		}
		for i, r := range ranks {
			gpus[i].HostTransferBytes.Store(0)
			calls = append(calls, r.do(allreduce.Batch(batches[i]...)))
		}
		for i, c := range calls {
			c.succeeds()
			assert.True(t, round == 0 || gpus[i].HostTransferBytes.Load() == 0, "rank %d used host memory", i)
		}
		for _, m := range messages {
			assertSame(t, gpus[0].Host(m.src), gpus[0].Host(m.dst))
		}
	}
}

// TestPeerAccessEvents writes each buffer while its WaitEvent is incomplete.
func TestPeerAccessEvents(t *testing.T) {
	testenv.Long(t)
	for _, late := range []int{0, 1} {
		g := newGPU(t)
		ranks := joinOneHost(t, 2)
		a, b := ranks[0], ranks[1]
		buffers := []mem.Memory{g.alloc(large), g.alloc(large)}
		a.register(buffers[0])
		g.exchange(a, b, buffers[0], buffers[1])

		written := make(chan struct{})
		done := []chan struct{}{make(chan struct{}), make(chan struct{})}
		s, r := sendMemory(buffers[0], b), recvMemory(buffers[1], a)
		s.DoneEvent, r.DoneEvent = done[0], done[1]
		if late == 0 {
			s.WaitEvent = written
		} else {
			r.WaitEvent = written
		}
		sending, receiving := a.start(s), b.start(r)
		for range 10 { // each round trip makes both ranks poll
			exchange(b, a, maxEager+1)
		}

		copy(g.Host(buffers[late]), random(large))
		want := bytes.Clone(g.Host(buffers[0]))
		close(written)
		await(t, done[0])
		clear(g.Host(buffers[0]))
		await(t, done[1])
		assertSame(t, want, g.Host(buffers[1]))
		a.wait(sending).succeeds()
		b.wait(receiving).succeeds()
	}
}

// An exportLimit is a GPU that cannot export buffers of one length, like those of a memory pool.
type exportLimit struct {
	*reducetest.Device
	refused int
}

func (d exportLimit) Export(m mem.Memory) ([]byte, error) {
	if m.Len() == d.refused {
		return nil, errInjected
	}
	return d.Device.Export(m)
}

func TestPeerAccessUnexportableBuffer(t *testing.T) {
	g := newGPU(t)
	ranks := joinOneHost(t, 2)
	a, b := ranks[0], ranks[1]
	src := mem.At(exportLimit{g.Device, large}, g.alloc(large).Address(), large)
	a.register(src)

	for range 2 {
		g.HostTransferBytes.Store(0)
		g.exchange(a, b, src, g.alloc(large))
	}
	assert.Zero(t, g.HostTransferBytes.Load())
	assert.Equal(t, 1, a.log.count("cannot share a GPU buffer"))
}

func TestPeerAccessWithoutRoomForArea(t *testing.T) {
	g := newGPU(t)
	ranks := joinOneHost(t, 2)
	src, dst := g.alloc(large), g.alloc(large)
	g.OutOfMemory = true

	g.exchange(ranks[0], ranks[1], src, dst)
	assert.EqualValues(t, 2*large, g.HostTransferBytes.Load())
	assert.Equal(t, 1, ranks[0].log.count("GPU peer access is unavailable"))
}

func TestPeerAccessMemoryWasFreed(t *testing.T) {
	g := newGPU(t)
	ranks := joinOneHost(t, 2)
	a, b := ranks[0], ranks[1]
	src, dst := g.alloc(large), g.alloc(large)
	a.register(src)
	g.exchange(a, b, src, dst)

	g.Reallocate(src)
	receiving := b.do(recvMemory(dst, a))
	assert.ErrorContains(t, a.do(sendMemory(src, b)).result(), "was freed while registered")
	assert.Error(t, receiving.result())
}

// A stalledGPU suspends its rank in the copy of a whole message, until resume is closed.
type stalledGPU struct {
	*reducetest.Device
	stalled, resume chan struct{}
	resumed         atomic.Bool
}

type stalledStream struct {
	reduce.Stream
	gpu *stalledGPU
}

func (d *stalledGPU) NewStream() (reduce.Stream, error) {
	s, err := d.Device.NewStream()
	return stalledStream{s, d}, err
}

func (s stalledStream) Copy(dst, src mem.Memory) error {
	if src.Len() == large && src.Device() != nil {
		close(s.gpu.stalled)
		<-s.gpu.resume
		s.gpu.resumed.Store(true)
	}
	return s.Stream.Copy(dst, src)
}

// stallReceive starts a receive on b, which will be suspended when it is about to read the source.
func stallReceive(g gpu, a, b *rank) (*stalledGPU, *call) {
	d := &stalledGPU{Device: g.Device, stalled: make(chan struct{}), resume: make(chan struct{})}
	return d, b.do(recvMemory(mem.At(d, g.alloc(large).Address(), large), a))
}

// senderAwaitsUnmapping reports whether a rank has withdrawn the buffer of a send and is waiting for its peer.
func senderAwaitsUnmapping() bool {
	for stack := range strings.SplitSeq(leak.Stacks(), "\n\n") {
		if strings.Contains(stack, "(*peerAccess).abort") && strings.Contains(stack, "(*Table).pauseFor") {
			return true
		}
	}
	return false
}

// TestPeerAccessInterrupted checks that a send does not fail before the receiver has unmapped its buffer.
func TestPeerAccessInterrupted(t *testing.T) {
	for _, how := range []string{"cancel", "Abort", "Close"} {
		t.Run(how, func(t *testing.T) {
			g := newGPU(t)
			ranks := joinOneHost(t, 2)
			a, b := ranks[0], ranks[1]
			src := g.alloc(large)
			a.register(src)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			d, receiving := stallReceive(g, a, b)
			sending := async(t, func() error {
				err := a.Do(ctx, sendMemory(src, b))
				assert.True(t, d.resumed.Load(), "the send returned while the receiver was reading")
				assert.NoError(t, g.Free(src)) // fails if it is mapped
				return err
			})
			await(t, d.stalled)

			interrupt := map[string]func(){"cancel": cancel, "Abort": func() { a.Abort(nil) }, "Close": func() { a.Close() }}
			interrupting := async(t, func() error {
				interrupt[how]()
				return nil
			})
			eventually(t, func() bool {
				_, err := b.Explain(allreduce.BarrierRequest())
				return err != nil
			})
			eventually(t, senderAwaitsUnmapping) // until then, the transfer could still succeed

			close(d.resume)
			assert.Error(t, sending.result())
			assert.Error(t, receiving.result())
			interrupting.succeeds()
		})
	}
}

// TestPeerAccessSuspendedReceiver checks that a send gives up on a receiver, which then does not accept what
// it reads.
func TestPeerAccessSuspendedReceiver(t *testing.T) {
	testenv.Long(t) // waits for the peer timeout, and the polling of a GPU would stop virtual time
	t.Parallel()
	g := newGPU(t)
	ranks := joinOneHost(t, 2)
	a, b := ranks[0], ranks[1]
	src := g.alloc(large)
	a.register(src)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	d, receiving := stallReceive(g, a, b)
	sending := a.doWith(ctx, sendMemory(src, b))
	await(t, d.stalled)
	cancel()
	require.Error(t, sending.result())
	assert.Equal(t, 1, a.log.count("has not released the buffer of a send"))

	clear(g.Host(src))
	close(d.resume)
	assert.Error(t, receiving.result())
}
