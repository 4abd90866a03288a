package p2p_test

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// onTwoHosts describes three ranks. Ranks 0 and 1 share memory through the given driver, and reach
// rank 2 through their spies.
func onTwoHosts(memory transport.Driver) setup {
	byRank := []transport.Driver{memory, memory, inproc.NewNetwork(inproc.Config{})}
	return setup{
		size:   len(byRank),
		driver: named{inproc.NewNetwork(inproc.Config{}), "network"},
		configure: func(c *allreduce.Config) {
			c.Drivers = slices.Insert(c.Drivers, 0, byRank[c.Rank])
		},
	}
}

// joinOnTwoHosts returns a rank and two peers to which it is connected. It shares memory with one, and
// reaches the other through its spy. localFirst selects the order in which it has first used them.
//
// The tests that use this run in real time, because waiting for both kinds of peers at once begins with
// a spin that only the clock ends.
func joinOnTwoHosts(t *testing.T, localFirst bool) (a *rank, peers []*rank) {
	ranks := join(t, onTwoHosts(inproc.NewNetwork(inproc.Config{})))
	a, peers = ranks[0], ranks[1:]
	if !localFirst {
		slices.Reverse(peers)
	}
	for _, peer := range peers {
		connectQuietly(a, peer)
	}
	return a, peers
}

// named gives a driver another name.
type named struct {
	transport.Driver
	name string
}

func (d named) Name() string { return d.name }

// awaitSleep waits until r sleeps in the transport of its spy, and stays there.
func (r *rank) awaitSleep() {
	r.t.Helper()
	eventually(r.t, func() bool {
		before := len(r.spy.buffers(wait))
		<-time.After(time.Millisecond)
		return r.spy.waiting.Load() == 1 && len(r.spy.buffers(wait)) == before
	})
}

// TestTwoTransports wakes a rank that sleeps on two transports, through either of them. The order of
// the first messages decides which of the two it waits for on its own goroutine.
func TestTwoTransports(t *testing.T) {
	for _, localFirst := range []bool{true, false} {
		a, peers := joinOnTwoHosts(t, localFirst)
		for i, peer := range peers {
			other := peers[1-i]
			fromPeer, fromOther := a.do(recv(make([]byte, medium), peer)), a.do(recv(make([]byte, medium), other))
			eventually(t, func() bool { return len(a.running()) == 2 })
			a.awaitSleep()
			exchange(a, peer, small)
			a.awaitSleep()

			peer.do(send(random(medium), a)).succeeds()
			fromPeer.succeeds()
			other.do(send(random(medium), a)).succeeds()
			fromOther.succeeds()
		}
	}
}

// TestIdleTransportIsLeftAlone checks that messages within a host do not pay for the network.
func TestIdleTransportIsLeftAlone(t *testing.T) {
	a, peers := joinOnTwoHosts(t, true)
	a.spy.forget()

	exchange(peers[0], a, medium)
	assert.Empty(t, a.spy.buffers(poll))
	assert.Empty(t, a.spy.buffers(wait))
}

func TestFailureOnOneOfTwoTransports(t *testing.T) {
	for _, localFirst := range []bool{true, false} {
		a, peers := joinOnTwoHosts(t, localFirst)
		a.spy.failOnce(wait)
		err := a.do(allreduce.Batch(recv(make([]byte, small), peers[0]), recv(make([]byte, small), peers[1]))).result()
		assertInjected(t, err)
	}
}

// onSecondPoll runs f before the second Poll from now on. If r has just begun to wait on two
// transports, the first finds nothing and the second is a part of the spin.
func (r *rank) onSecondPoll(f func() error) {
	r.spy.forget()
	var polls atomic.Int64
	r.spy.on(poll, func(mem.Memory) error {
		if polls.Add(1) == 2 {
			return f()
		}
		return nil
	})
}

func TestMessagesArriveDuringSpin(t *testing.T) {
	a, peers := joinOnTwoHosts(t, false)
	a.onSecondPoll(func() error {
		return errors.Join(peers[0].Do(t.Context(), send(nil, a)), peers[1].Do(t.Context(), send(nil, a)))
	})
	a.do(allreduce.Batch(recv(nil, peers[0]), recv(nil, peers[1]))).succeeds()
	assert.Empty(t, a.spy.buffers(wait), "it went to sleep with nothing left to wake it")
}

func TestFailureDuringSpin(t *testing.T) {
	a, peers := joinOnTwoHosts(t, false)
	a.onSecondPoll(func() error { return errInjected })
	assertInjected(t, a.do(allreduce.Batch(recv(nil, peers[0]), recv(nil, peers[1]))).result())
	assert.Empty(t, a.spy.buffers(wait), "it went to sleep with nothing left to wake it")
}
