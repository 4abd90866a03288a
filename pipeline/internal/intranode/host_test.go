package intranode

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// The tests run in synctest bubbles. They can therefore tell that a rank is blocked, and no timer hides a lost
// wakeup.

// A testNode is a Node on a transport of its own.
type testNode struct {
	*Node
	t  *testing.T
	tr extension.Local
}

// newHost returns a node for each of the given ranks.
func newHost(t *testing.T, ranks ...int) []*testNode {
	network := inproc.NewNetwork(inproc.Config{})
	addrs := map[int]string{}
	for _, rank := range ranks {
		addrs[rank] = ""
	}

	var nodes []*testNode
	var mapping sync.WaitGroup
	for _, rank := range ranks {
		tr, err := network.Open(t.Context(), transport.Identity{Job: 1, Rank: rank, WorldSize: ranks[len(ranks)-1] + 1})
		require.NoError(t, err)

		n := &testNode{t: t, tr: tr.(extension.Local)}
		nodes = append(nodes, n)
		mapping.Go(func() { assert.NoError(t, n.tr.Map(t.Context(), addrs, SegmentSize(len(ranks)))) })
	}
	mapping.Wait()

	for i, n := range nodes {
		var err error
		group := job.LocalGroup{SharedMemory: n.tr, Ranks: ranks, Rank: ranks[i]}
		n.Node, err = New(group, Config{Logger: slog.New(slog.DiscardHandler)}, &job.Control{Log: new(record.Log)})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, errors.Join(n.Close(), n.tr.Close())) })
	}
	return nodes
}

// newPair returns the nodes of ranks 0 and 1.
func newPair(t *testing.T) (a, b *testNode) {
	nodes := newHost(t, 0, 1)
	return nodes[0], nodes[1]
}

// enter begins an operation whose fingerprint is name.
func (n *testNode) enter(name byte) Call {
	j := &job.Job{Hash: uint64(name), Check: compareNames}
	j.Fingerprint[0] = name
	return n.Enter(j)
}

func compareNames(peer int, want, got []byte) error {
	if want[0] == got[0] {
		return nil
	}
	return fmt.Errorf("rank %d called %c, want %c", peer, got[0], want[0])
}

// enterAll begins the same operation on all nodes.
func enterAll(nodes ...*testNode) (c Call) {
	for _, n := range nodes {
		c = n.enter('a')
	}
	return c
}

// send sends data to the given ranks on lane k.
func (n *testNode) send(c Call, k int, data []byte, ranks ...int) error {
	var messages []*program.Message
	for _, rank := range ranks {
		messages = append(messages, &program.Message{Peer: rank, Lane: k})
	}
	assert.Equal(n.t, n.calls.latest, c)
	first := n.LaneOf(messages[0])
	if first.Fits(len(data)) {
		return n.Send(n.t.Context(), messages, data)
	}

	for !first.Stage(data, len(messages)) {
		if err := n.Wait(n.t.Context(), n.BlockCondition(len(data))); err != nil {
			return err
		}
	}
	for _, m := range messages {
		l := n.LaneOf(m)
		for !l.HasRoom() {
			if err := n.Wait(n.t.Context(), l.RoomCondition()); err != nil {
				return err
			}
		}
		l.SendStaged(Envelope{Call: c, Length: len(data)}, nil)
	}
	return nil
}

// expect consumes the next message from rank on queue k, which must have arrived and be equal to want.
func (n *testNode) expect(c Call, k int, want []byte, rank int) {
	n.t.Helper()
	q := n.Lane(rank, k)

	var f Fragment
	arrived, err := q.Receive(Envelope{Call: c, Length: len(want)}, len(want), false, &f)
	require.NoError(n.t, err)
	require.True(n.t, arrived)
	require.True(n.t, bytes.Equal(want, f.Data), "wrong data in a message of %d bytes", len(want))
	q.Consume()
}

// share returns a buffer that the peers can map. It begins in the middle of its region.
func (n *testNode) share(data []byte) job.Buffer {
	const off = 24
	memory := append(make([]byte, off), data...)
	region, err := n.tr.Register(mem.Bytes(memory))
	require.NoError(n.t, err)
	return job.Buffer{Region: region, Shared: region, Off: off, Host: memory[off:]}
}

// pattern returns n bytes that depend only on seed.
func pattern(seed, n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(seed)}).Read(data) // it never fails
	return data
}

// A task is a call on another goroutine.
type task chan error

// start runs f until it returns or blocks.
func start(f func() error) task {
	done := make(task, 1)
	go func() { done <- f() }()
	synctest.Wait()
	return done
}

// isBlocked reports whether the call can make no progress without the test or the clock.
func (k task) isBlocked() bool {
	synctest.Wait()
	return len(k) == 0
}

// result returns the error of the call, which must not be blocked.
func (k task) result(t *testing.T) error {
	t.Helper()
	require.False(t, k.isBlocked(), "the call is blocked")
	return <-k
}

// advanceClock moves the clock of the bubble, which takes no real time.
func advanceClock(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // the clock is virtual
}
