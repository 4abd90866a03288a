package rendezvous

import (
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Close must deliver the responses of Get calls whose key has been written.
func TestCloseFlushesCompletedGets(t *testing.T) {
	const clients, gets = 4, 4
	for range 50 {
		s, _ := serveTest(t, ServerConfig{})
		var all sync.WaitGroup
		for range clients {
			c := dialTest(t, s.Addr(), "")
			for range gets {
				all.Go(func() {
					if value, err := c.Get(t.Context(), "key"); err != nil || string(value) != "value" {
						t.Errorf("got %q, %v", value, err)
					}
				})
			}
		}
		waiting := func() bool { return s.table.waits("key") == clients*gets }
		for deadline := time.Now().Add(10 * time.Second); !waiting(); runtime.Gosched() {
			if time.Now().After(deadline) {
				t.Fatal("timed out waiting for the Get requests to reach the server")
			}
		}
		_, err := s.table.put("key", []byte("value"), nil)
		require.NoError(t, err)
		s.Close()
		all.Wait()
	}
}

// A response that precedes opClosed must be returned even if the caller observes the close first.
func TestResponseBeforeCloseIsDelivered(t *testing.T) {
	for range 100 {
		local, remote := net.Pipe()
		c := newClient(local, "pipe", hello{}, defaultHeartbeatTimeout)
		go func() {
			f, _ := readFrame(remote)
			remote.Write(frameBytes(frame{id: f.id, op: opOK, value: []byte("value")}))
			remote.Write(frameBytes(frame{op: opClosed}))
			remote.Close()
		}()
		if value, err := c.Get(t.Context(), "key"); err != nil || string(value) != "value" {
			t.Fatalf("got %q, %v", value, err)
		}
		c.Close()
	}
}

// halfPipe imitates TCP half-close: CloseWrite leaves the pipe open for reading.
type halfPipe struct{ net.Conn }

func (halfPipe) CloseWrite() error { return nil }

func TestClientCloseTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		local, remote := net.Pipe() // the server reads late and never closes
		defer remote.Close()
		time.AfterFunc(closeTimeout*9/10, func() { io.Copy(io.Discard, remote) })
		c := newClient(halfPipe{local}, "pipe", hello{}, defaultHeartbeatTimeout)
		put := make(chan error, 1)
		go func() {
			_, err := c.Put(context.Background(), "key", nil)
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
	_, err := first.Put(t.Context(), "key", nil)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err = Dial(ctx, s.Addr(), ClientConfig{})
	assert.ErrorContains(t, err, "client limit of 1 reached")
	lines.next(t, "refused", "client limit of 1 reached")
	first.Close()
	admitted := func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.clients > 0
	}
	for deadline := time.Now().Add(10 * time.Second); admitted(); runtime.Gosched() {
		if time.Now().After(deadline) {
			t.Fatal("a closed client still counts toward the limit")
		}
	}
	_, err = dialTest(t, s.Addr(), "").Put(t.Context(), "key", nil)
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
	whole := frameBytes(frame{op: opPut, key: "key", value: make([]byte, MaxValue)})
	for _, received := range []int{headerSize, headerSize + 5000, headerSize + 100000} {
		r := &recordingReader{text: slices.Clone(whole[:received])}
		_, err := readFrame(r)
		assert.Error(t, err, "accepted a frame truncated to %d bytes", received)
		if limit := max(firstRead, 2*received); r.largest > limit {
			t.Errorf("after %d bytes the read buffer has %d, want at most %d", received, r.largest, limit)
		}
	}
}
