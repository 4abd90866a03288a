package p2p_test

import (
	"bytes"
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

func TestModelOverSharedMemory(t *testing.T) {
	testModel(t, setup{driver: shm.New(shm.Config{})}, false)
}

// A combination is an operation of rank a, and a way to run it. Its data moves between a and b.
type combination struct {
	t         *testing.T
	a, b      *rank
	gpu       gpu
	operation string // as in the flight record
	way       string
}

// requests returns the request of a on x, and the matching one of b on y.
func (c *combination) requests(x, y mem.Memory) (ofA, ofB allreduce.Request) {
	switch c.operation {
	case observe.Send:
		return sendMemory(x, c.b), recvMemory(y, c.a)
	case observe.Recv:
		return recvMemory(x, c.b), sendMemory(y, c.a)
	}

	ofA = allreduce.Request{Collective: allreduce.CollectiveAllReduce, Type: reduce.Uint8, Op: reduce.Max, Src: x, Dst: x}
	ofB = ofA
	ofB.Src = y
	ofB.Dst = y
	return ofA, ofB
}

// begin runs r on rank a. Unless the way is blocking, r has started when begin returns.
func (c *combination) begin(ctx context.Context, r allreduce.Request) *call {
	switch c.way {
	case "blocking":
		return c.a.doWith(ctx, r)
	case "started":
		return c.a.wait(c.a.startWith(ctx, r))
	}

	p, err := c.a.Prepare(r)
	require.NoError(c.t, err)
	w, err := p.Start(ctx)
	require.NoError(c.t, err)
	return async(c.t, func() error {
		defer func() { assert.NoError(c.t, p.Close()) }()
		return w.Wait(context.Background())
	})
}

func hostMemory(n int) mem.Memory { return mem.Bytes(random(n)) }

// checkFlightRecord starts the request of b first, so that a small message can take the bypass.
func (c *combination) checkFlightRecord() {
	const runs = 3
	for range runs {
		ofA, ofB := c.requests(hostMemory(small), hostMemory(small))
		peer := c.b.start(ofB)
		c.begin(c.t.Context(), ofA).succeeds()
		c.b.wait(peer).succeeds()
	}

	var numbers []uint64
	for _, o := range c.a.FlightRecord().Operations {
		if o.Name == c.operation {
			numbers = append(numbers, o.Seq)
		}
	}
	require.Len(c.t, numbers, runs)
	assert.Equal(c.t, []uint64{numbers[0], numbers[0] + 1, numbers[0] + 2}, numbers)
}

func (c *combination) checkFreeIsRefused() {
	if c.way == "blocking" {
		return
	}

	x := c.a.alloc(large)
	ofA, ofB := c.requests(mem.Bytes(x), hostMemory(large))
	running := c.begin(c.t.Context(), ofA)
	assert.ErrorIs(c.t, allreduce.Free(c.a.Group, x), allreduce.ErrInvalid)

	c.b.do(ofB).succeeds()
	running.succeeds()
	assert.NoError(c.t, allreduce.Free(c.a.Group, x))
}

// checkEvents fills the buffer of a only after the start, and before WaitEvent completes.
func (c *combination) checkEvents(n int) {
	x, y := c.gpu.alloc(n), c.gpu.alloc(n)
	clear(c.gpu.Host(y))
	ofA, ofB := c.requests(x, y)
	written, done := make(chan struct{}), make(chan struct{})
	ofA.WaitEvent = written
	ofA.DoneEvent = done

	running, peer := c.begin(c.t.Context(), ofA), c.b.do(ofB)
	if c.operation == observe.Recv && n <= maxInline {
		peer.succeeds()
	}
	want := random(n)
	copy(c.gpu.Host(x), want)
	close(written)
	if c.operation == observe.Recv { // which overwrites x with the zeros in y
		clear(want)
	}

	running.succeeds()
	peer.succeeds()
	await(c.t, done)
	assert.True(c.t, bytes.Equal(want, c.gpu.Host(x)) && bytes.Equal(want, c.gpu.Host(y)), "%d bytes", n)
}

// checkContext aborts the group, unless the operation is a receive.
func (c *combination) checkContext() {
	ctx, cancel := context.WithCancelCause(c.t.Context())
	ofA, _ := c.requests(hostMemory(large), mem.Memory{})
	running := c.begin(ctx, ofA)
	eventually(c.t, func() bool { return len(c.a.running()) > 0 })
	cancel(errInjected)

	err := running.result()
	assert.ErrorIs(c.t, err, context.Canceled)
	assert.ErrorIs(c.t, err, errInjected)
	if c.operation == observe.Recv {
		assert.ErrorIs(c.t, err, allreduce.ErrWithdrawn)
		exchange(c.b, c.a, small)
	} else {
		assert.ErrorIs(c.t, c.a.Close(), allreduce.ErrAborted)
	}
}

// TestFeaturesOfEveryRequest checks what all requests have in common.
func TestFeaturesOfEveryRequest(t *testing.T) {
	testenv.Long(t)
	for name, s := range map[string]setup{
		"pinning": pinning,
		"shm":     {driver: shm.New(shm.Config{})},
		"tcp":     {driver: tcp.New(tcp.Config{Listen: "127.0.0.1"})},
	} {
		for _, operation := range []string{"allreduce", observe.Send, observe.Recv} {
			for _, way := range []string{"blocking", "started", "persistent"} {
				t.Run(name+"/"+operation+"/"+way, func(t *testing.T) {
					g := newGPU(t)
					ranks := join(t, s)
					c := &combination{t: t, a: ranks[0], b: ranks[1], gpu: g, operation: operation, way: way}

					c.checkFlightRecord()
					c.checkFreeIsRefused()
					c.checkEvents(small)
					c.checkEvents(medium)
					c.checkContext()
				})
			}
		}
	}
}

func TestEmptySendToSelfAfterEvent(t *testing.T) {
	g := newGPU(t)
	a := join(t, setup{})[0]
	written := make(chan struct{})
	r := sendMemory(g.alloc(small).Slice(0, 0), a)
	r.WaitEvent = written

	sending := a.do(r)
	eventually(t, func() bool { return len(a.running()) > 0 })
	close(written)
	sending.succeeds()
	a.do(recv(nil, a)).succeeds()
}
