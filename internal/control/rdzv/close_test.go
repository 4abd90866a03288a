package rdzv

import (
	"context"
	"io"
	"maps"
	"net"
	"slices"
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
	writer := dialTest(t, server.Addr(), "")
	writer.mu.Lock()
	clientConn := writer.conn
	writer.mu.Unlock()

	server.mu.Lock()
	sess := slices.Collect(maps.Values(server.sessions))[0]
	server.mu.Unlock()
	watcher := dialTest(t, server.Addr(), "")

	// Simulate session.handle, and shut down the server between the write and its response.
	write := clientConn.newStream()
	sess.mu.Lock()
	_, err := server.table.txn("", nil, []Op{Put("key", nil, 0)})
	puts := countPutsUntilLost(t, watcher, func() { server.shutdown() })
	assert.Equal(t, 1, puts)
	sess.reply(frame{id: write.id, op: opOK, number: txnApplied}, err)

	// A request that arrives after the table has closed must not be acknowledged.
	revocation := clientConn.newStream()
	sess.handleRevoke(frame{id: revocation.id, lease: 1})
	sess.mu.Unlock()

	_, err = clientConn.receive(t.Context(), write)
	assert.NoError(t, err)
	_, err = clientConn.receive(t.Context(), revocation)
	assert.ErrorIs(t, err, errRetry)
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
