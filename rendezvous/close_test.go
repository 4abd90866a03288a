package rendezvous

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Watchers must see the last writes of the rank that closes the server.
func TestCloseFlushesWatches(t *testing.T) {
	rounds := 10
	if testing.Short() {
		rounds = 1
	}

	const watchers = 20 // enough for the server to pause between batches
	for range rounds {
		s, _ := serveTest(t, ServerConfig{})
		var started, finished sync.WaitGroup
		for range watchers {
			c := dialTest(t, s.Addr(), "")
			started.Add(1)
			finished.Go(func() {
				puts := countPutsUntilLost(t, c, started.Done)
				assert.Equal(t, 2, puts)
			})
		}
		started.Wait()

		writer := dialTest(t, s.Addr(), "")
		put(t, writer, "a")
		put(t, writer, "b")
		s.Close()
		finished.Wait()
	}
}

// countPutsUntilLost watches all keys until the store is lost, and returns the number of writes seen.
func countPutsUntilLost(t *testing.T, s Store, onSnapshot func()) int {
	puts := 0
	for u, err := range s.Watch(t.Context(), "") {
		if err != nil {
			assert.ErrorIs(t, err, ErrLost)
		}
		if u.Snapshot {
			onSnapshot()
		}
		puts += len(u.Put)
	}
	return puts
}

// A response that precedes opClosed must be returned even if the caller observes the close first.
func TestResponseBeforeCloseIsDelivered(t *testing.T) {
	for range 100 { // the order is up to the scheduler
		clientEnd, serverEnd := net.Pipe()
		c := newClient(storeDialer{}, attempt{conn: clientEnd, socket: newPulseConn(clientEnd)})
		go func() {
			request, _ := readFrame(serverEnd)
			serverEnd.Write(frame{id: request.id, op: opPut, value: []byte("value")}.bytes())
			serverEnd.Write(frame{id: request.id, op: opSnapshot}.bytes())
			serverEnd.Write(frame{op: opClosed}.bytes())
			serverEnd.Close()
		}()

		kv, err := c.Get(t.Context(), "key")
		require.NoError(t, err)
		require.Equal(t, "value", string(kv.Value))
		c.Close()
	}
}

// A watcher can see a write and close the server before the writer's session has answered it.
func TestCloseKeepsAnswerToAppliedWrite(t *testing.T) {
	server, _ := serveTest(t, ServerConfig{})
	sess := &session{server: server, out: make(chan response, 1)}
	require.NoError(t, server.Close())

	sess.reply(frame{id: 1}, errShutdown)
	assert.Empty(t, sess.out, "answers to a write that missed the table")
	sess.handleRevoke(frame{id: 2, lease: 1})
	require.Empty(t, sess.out, "answers to a revocation that missed the table")

	sess.reply(frame{id: 3, op: opOK, number: txnApplied}, nil)
	assert.Len(t, sess.out, 1, "answers to an applied write")
}

// closeTimeout must bound all of Close, not its write and its read separately.
func TestClientCloseTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The server starts to read just before the timeout, and never answers or closes.
		clientEnd, serverEnd := net.Pipe()
		defer serverEnd.Close()
		time.AfterFunc(closeTimeout*9/10, func() { io.Copy(io.Discard, serverEnd) })

		c := newClient(storeDialer{}, attempt{conn: clientEnd, socket: newPulseConn(clientEnd)})
		putErr := make(chan error, 1)
		go func() {
			_, err := c.Txn(context.Background(), nil, Put("key", nil, 0))
			putErr <- err
		}()
		synctest.Wait()

		start := time.Now()
		c.Close()
		assert.LessOrEqual(t, time.Since(start), closeTimeout, "duration of Close")
		assert.ErrorIs(t, <-putErr, ErrClosed, "Put")
	})
}
