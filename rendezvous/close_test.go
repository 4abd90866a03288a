package rendezvous

import (
	"context"
	"errors"
	"io"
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
	for range 10 {
		s, _ := serveTest(t, ServerConfig{})
		var started, all sync.WaitGroup
		for range 20 {
			c := dialTest(t, s.Addr(), "")
			started.Add(1)
			all.Go(func() {
				keys := 0
				for u, err := range c.Watch(t.Context(), "") {
					if keys += len(u.Put); u.Snapshot {
						started.Done()
					} else if err != nil {
						assert.ErrorIs(t, err, ErrLost)
					}
				}
				assert.Equal(t, 2, keys)
			})
		}
		started.Wait()
		c := dialTest(t, s.Addr(), "")
		put(t, c, "a")
		put(t, c, "b")
		s.Close()
		all.Wait()
	}
}

// A response that precedes opClosed must be returned even if the caller observes the close first.
func TestResponseBeforeCloseIsDelivered(t *testing.T) {
	for range 100 {
		local, remote := net.Pipe()
		c := newClient(storeDialer{}, attempt{conn: local})
		go func() {
			f, _ := readFrame(remote)
			remote.Write(frame{id: f.id, op: opPut, value: []byte("value")}.bytes())
			remote.Write(frame{id: f.id, op: opSnapshot}.bytes())
			remote.Write(frame{op: opClosed}.bytes())
			remote.Close()
		}()
		if value, err := c.Get(t.Context(), "key"); err != nil || string(value.Value) != "value" {
			t.Fatalf("got %q, %v", value.Value, err)
		}
		c.Close()
	}
}

func TestClientCloseTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		local, remote := net.Pipe() // the server reads late and never closes
		defer remote.Close()
		time.AfterFunc(closeTimeout*9/10, func() { io.Copy(io.Discard, remote) })
		c := newClient(storeDialer{}, attempt{conn: local})
		put := make(chan error, 1)
		go func() {
			_, err := c.Txn(context.Background(), nil, Put("key", nil, 0))
			put <- err
		}()
		synctest.Wait()
		start := time.Now()
		c.Close()
		if took := time.Since(start); took > closeTimeout {
			t.Errorf("Close took %v", took)
		}
		assert.ErrorIs(t, <-put, ErrClosed, "Put")
	})
}

func TestTooManyClientsAreRefused(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{MaxClients: 1})
	first := dialTest(t, s.Addr(), "")
	_, err := first.Txn(t.Context(), nil, Put("key", nil, 0))
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err = Dial(ctx, s.Addr(), ClientConfig{})
	assert.ErrorContains(t, err, "client limit of 1 reached")
	lines.next(t, "refused", "client limit of 1 reached")
	first.Close()
	eventually(t, func() bool { return s.Stats().Clients == 0 })
	_, err = dialTest(t, s.Addr(), "").Txn(t.Context(), nil, Put("key", nil, 0))
	assert.NoError(t, err, "the next client")
}

// recordingReader reads from text and records the largest buffer passed to Read.
type recordingReader struct {
	text    []byte
	largest int
}

func (a *recordingReader) Read(p []byte) (int, error) {
	a.largest = max(a.largest, len(p))
	n := copy(p, a.text)
	a.text = a.text[n:]
	if n == 0 {
		return 0, errors.New("no more")
	}
	return n, nil
}

func TestFrameAllocatesIncrementally(t *testing.T) {
	whole := frame{op: opPut, key: "key", value: make([]byte, MaxValue)}.bytes()
	for _, received := range []int{headerSize, headerSize + 5000, headerSize + 100000} {
		r := &recordingReader{text: slices.Clone(whole[:received])}
		_, err := readFrame(r)
		assert.Error(t, err, "accepted a frame truncated to %d bytes", received)
		if limit := max(firstRead, 2*received); r.largest > limit {
			t.Errorf("after %d bytes the read buffer has %d, want at most %d", received, r.largest, limit)
		}
	}
}
