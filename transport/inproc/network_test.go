package inproc_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

func TestOpenTwice(t *testing.T) {
	ctx := context.Background()
	n := inproc.NewNetwork(inproc.Config{})
	id := transport.Identity{Rank: 1, WorldSize: 2}
	tr, err := n.Open(ctx, id)
	require.NoError(t, err)
	if _, err := n.Open(ctx, id); !errors.Is(err, transport.ErrInvalid) {
		t.Errorf("opening a rank twice: got %v, want ErrInvalid", err)
	}
	tr.Close()
	if tr, err = n.Open(ctx, id); err != nil {
		t.Fatalf("open after close: %v", err)
	}
	tr.Close()
	_, err = n.Open(ctx, transport.Identity{Rank: 2, WorldSize: 2})
	assert.ErrorIs(t, err, transport.ErrInvalid, "rank 2 of 2")
}

// TestOtherJob dials with an identity that differs from the listener's.
func TestOtherJob(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	n := inproc.NewNetwork(inproc.Config{})
	var log bytes.Buffer
	id := transport.Identity{Job: 7, Token: []byte("secret"), Rank: 0, WorldSize: 4, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	listening, err := n.Open(ctx, id)
	require.NoError(t, err)
	defer listening.Close()
	l, err := listening.Listen(ctx)
	require.NoError(t, err)
	accepted := make(chan error)
	go func() {
		_, err := l.Accept(ctx)
		accepted <- err
	}()
	for rank, intruder := range []transport.Identity{
		1: {Job: 7, Token: []byte("guess!"), WorldSize: 4},
		2: {Job: 7, Token: id.Token, WorldSize: 5},
	} {
		if rank == 0 {
			continue
		}
		intruder.Rank = rank
		tr, err := n.Open(ctx, intruder)
		require.NoError(t, err)
		defer tr.Close()
		dialing, stop := context.WithTimeout(ctx, 5*time.Second)
		_, err = tr.Dial(dialing, l.Addr(), transport.Peer{Rank: 0})
		stop()
		if !errors.Is(err, transport.ErrProtocol) || !strings.Contains(err.Error(), l.Addr()) {
			t.Errorf("rank %d: got %v, want ErrProtocol with the address", rank, err)
		}
	}
	cancel()
	assert.ErrorIs(t, <-accepted, context.Canceled, "Accept")
	if lines := strings.Count(log.String(), "refused"); lines != 2 {
		t.Errorf("the log has %d refusals, want 2:\n%s", lines, &log)
	}
}

// TestSameLaneTwice checks that a lane can be reused only after its connection is closed.
func TestSameLaneTwice(t *testing.T) {
	ctx := context.Background()
	trs := open(t, inproc.Config{}, 2)
	defer trs[0].Close()
	defer trs[1].Close()
	l, err := trs[1].Listen(ctx)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(ctx)
	conns := make(chan transport.Conn, 4)
	go func() {
		defer close(conns)
		for {
			c, err := l.Accept(ctx)
			if err != nil {
				return
			}
			conns <- c
		}
	}()
	peer := transport.Peer{Rank: 1, Lane: 3}
	_, err = trs[0].Dial(ctx, l.Addr(), peer)
	require.NoError(t, err)
	_, err = trs[0].Dial(ctx, l.Addr(), peer)
	assert.ErrorIs(t, err, transport.ErrInvalid, "the same lane again")
	(<-conns).Close()
	_, err = trs[0].Dial(ctx, l.Addr(), peer)
	assert.NoError(t, err, "the same lane after it was closed")
	cancel()
	for range conns {
	}
}
