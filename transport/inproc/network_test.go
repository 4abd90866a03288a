package inproc_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

func TestZeroNetwork(t *testing.T) {
	_, err := new(inproc.Network).Open(t.Context(), transport.Identity{WorldSize: 1})
	assert.ErrorIs(t, err, transport.ErrInvalid)
	assert.ErrorContains(t, err, "NewNetwork")
}

// TestOpenTwice checks that a rank can be opened again only after it is closed.
func TestOpenTwice(t *testing.T) {
	ctx := context.Background()
	network := inproc.NewNetwork(inproc.Config{})
	id := transport.Identity{Rank: 1, WorldSize: 2}
	tr, err := network.Open(ctx, id)
	require.NoError(t, err)

	_, err = network.Open(ctx, id)
	assert.ErrorIs(t, err, transport.ErrInvalid, "opening a rank twice")

	tr.Close()
	tr, err = network.Open(ctx, id)
	require.NoError(t, err, "open after close")
	tr.Close()

	_, err = network.Open(ctx, transport.Identity{Rank: 2, WorldSize: 2})
	assert.ErrorIs(t, err, transport.ErrInvalid, "rank 2 of 2")
}

// TestOtherJob dials with an identity that differs from the listener's.
func TestOtherJob(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	network := inproc.NewNetwork(inproc.Config{})

	var log bytes.Buffer
	id := transport.Identity{
		Job:       7,
		Token:     []byte("secret"),
		Rank:      0,
		WorldSize: 4,
		Logger:    slog.New(slog.NewTextHandler(&log, nil)),
	}
	listening, err := network.Open(ctx, id)
	require.NoError(t, err)
	defer listening.Close()

	listener, err := listening.Listen(ctx)
	require.NoError(t, err)
	accepted := make(chan error)
	go func() {
		_, err := listener.Accept(ctx)
		accepted <- err
	}()

	// The intruders have the right job number, so they find the listener.
	intruders := []transport.Identity{
		{Job: 7, Rank: 1, Token: []byte("guess!"), WorldSize: 4},
		{Job: 7, Rank: 2, Token: id.Token, WorldSize: 5},
	}
	for _, intruder := range intruders {
		tr, err := network.Open(ctx, intruder)
		require.NoError(t, err)
		defer tr.Close()

		dialCtx, cancelDial := context.WithTimeout(ctx, testenv.TimeLimit(5*time.Second))
		_, err = tr.Dial(dialCtx, listener.Addr(), transport.Peer{Rank: 0})
		cancelDial()
		assert.ErrorIs(t, err, transport.ErrProtocol, "rank %d", intruder.Rank)
		assert.ErrorContains(t, err, listener.Addr(), "rank %d", intruder.Rank)
	}

	// Accept has returned neither intruder. Once it ends, the log is safe to read.
	cancel()
	assert.ErrorIs(t, <-accepted, context.Canceled, "Accept")
	if refusals := strings.Count(log.String(), "refused"); refusals != 2 {
		t.Errorf("the log has %d refusals, want 2:\n%s", refusals, &log)
	}
}

// TestSameIndexTwice checks that an index can be reused only after its connection is closed.
func TestSameIndexTwice(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	transports := open(t, inproc.Config{}, 2)
	dialer, acceptor := transports[0], transports[1]
	defer dialer.Close()
	defer acceptor.Close()

	listener, err := acceptor.Listen(ctx)
	require.NoError(t, err)
	accepted := make(chan transport.Conn, 4)
	go func() {
		defer close(accepted)
		for {
			conn, err := listener.Accept(ctx)
			if err != nil {
				return
			}
			accepted <- conn
		}
	}()

	peer := transport.Peer{Rank: 1, Index: 3}
	_, err = dialer.Dial(ctx, listener.Addr(), peer)
	require.NoError(t, err)
	_, err = dialer.Dial(ctx, listener.Addr(), peer)
	assert.ErrorIs(t, err, transport.ErrInvalid, "the same index again")

	first := <-accepted
	first.Close()
	_, err = dialer.Dial(ctx, listener.Addr(), peer)
	assert.NoError(t, err, "the same index after it was closed")

	cancel()
	for range accepted { // wait for the goroutine to end
	}
}
