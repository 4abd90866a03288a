package intranode

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/transport"
)

// enterEach begins an operation for each letter of names, and returns the last one.
func (n *testNode) enterEach(names string) (c Call) {
	for _, name := range []byte(names) {
		c = n.enter(name)
	}
	return c
}

func TestMessageRevealsMismatch(t *testing.T) {
	tests := []struct{ name, sender, receiver, want string }{
		{"this call", "ax", "ay", "rank 0 called x, want y"},
		{"earlier call without messages", "axa", "aya", "rank 0 called x, want y"},
		{"first of several", "axp", "ayq", "rank 0 called x, want y"},
		{"swapped calls", "xya", "yxa", "rank 0 called x, want y"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b := newPair(t)
				require.NoError(t, a.send(a.enterEach(test.sender), 0, nil, 1))
				assert.EqualError(t, b.await(b.enterEach(test.receiver), 0), test.want)
			})
		})
	}
}

func TestMessageRevealsWrongLength(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		c := enterAll(a, b)
		require.NoError(t, a.send(c, 0, make([]byte, 3), 1))
		assert.ErrorContains(t, b.await(c, 0), "rank 0 sends 3 bytes to rank 1, want 0")
	})
}

func TestMismatchOlderThanHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		a.enter('x')
		b.enter('y')
		for range historyLength {
			enterAll(a, b)
		}

		require.NoError(t, a.send(a.enter('a'), 0, nil, 1))
		assert.ErrorIs(t, b.await(b.enter('a'), 0), job.ErrEarlierMismatch)
	})
}

// TestLeadIsNoMismatch lets one rank run so far ahead that it overwrites the digest of the other's call.
func TestLeadIsNoMismatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ahead, behind := newPair(t)
		enterAll(ahead, behind)
		for lead := range 2 * historyLength {
			require.NoError(t, ahead.compareCalls(), "lead of %d calls", lead)
			require.NoError(t, behind.compareCalls(), "lead of %d calls", lead)
			ahead.enter('b')
		}
	})
}

// TestWaitRevealsMismatch has two ranks wait for each other, so that no message shows the mismatch.
func TestWaitRevealsMismatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)

		// A long wait in a matching call uses up the timer, which the next wait must set again.
		c := enterAll(a, b)
		waiting := start(func() error { return b.await(c, 0) })
		advanceClock(2 * compareInterval)
		require.NoError(t, a.send(c, 0, nil, 1))
		a.Notify()
		require.NoError(t, waiting.result(t))
		b.Lane(0, 0).Consume()

		start(func() error { return a.await(a.enter('x'), 1) })
		advanceClock(2 * compareInterval)
		late := start(func() error { return b.await(b.enter('y'), 0) })
		advanceClock(compareInterval)
		assert.EqualError(t, late.result(t), "rank 0 called x, want y")
	})
}

func TestWaitEnds(t *testing.T) {
	errAborted := errors.New("aborted")
	tests := []struct {
		name  string
		event func(waiter, peer *testNode, cancel func())
		want  error
	}{
		{"canceled", func(_, _ *testNode, cancel func()) { cancel() }, context.Canceled},
		{"peer lost", func(_, peer *testNode, _ func()) { peer.tr.(interface{ Kill() }).Kill() }, transport.ErrPeerLost},
		{"aborted", func(waiter, _ *testNode, _ func()) {
			waiter.control.Abort(errAborted)
			waiter.tr.Wake()
		}, errAborted},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b := newPair(t)
				enterAll(a, b)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()

				waiting := start(func() error { return a.Wait(ctx, a.Lane(1, 0).MessageCondition(false)) })
				require.True(t, waiting.isBlocked())
				test.event(a, b, cancel)
				assert.ErrorIs(t, waiting.result(t), test.want)
			})
		})
	}
}
