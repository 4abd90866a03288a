//nolint:forbidigo // time.Sleep advances virtual time in synctest bubbles
package rendezvous

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// pipeListener is an in-memory listener, which lets tests run in virtual time.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newPipeListener() *pipeListener {
	return &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipeListener) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

func (p *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// dial connects a client that the test can freeze.
func (p *pipeListener) dial(t *testing.T) (*client, *freezableConn) {
	t.Helper()
	local, remote := net.Pipe()
	conn := &freezableConn{Conn: local}
	p.conns <- remote
	_, err := new(storeDialer).handshake(conn, endpoint{})
	require.NoError(t, err)
	return newClient(conn, "pipe", hello{}, defaultHeartbeatTimeout), conn
}

// freezableConn simulates a stopped process by blocking all I/O.
type freezableConn struct {
	net.Conn
	mu     sync.Mutex
	frozen chan struct{} // nil while the process runs
}

func (c *freezableConn) freeze() (thaw func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	frozen := make(chan struct{})
	c.frozen = frozen
	return func() { close(frozen) }
}

func (c *freezableConn) wait() {
	c.mu.Lock()
	frozen := c.frozen
	c.mu.Unlock()
	if frozen != nil {
		<-frozen
	}
}

func (c *freezableConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.wait()
	return n, err
}

func (c *freezableConn) Write(p []byte) (int, error) {
	c.wait()
	return c.Conn.Write(p)
}

func TestFrozenClientTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newPipeListener()
		s := ServeListener(network, ServerConfig{})
		defer s.Close()
		victim, conn := network.dial(t)
		observer, _ := network.dial(t)
		defer observer.Close()
		require.NoError(t, victim.OnDisconnect(t.Context(), "events", []byte("victim")))
		_, err := victim.PutEphemeral(t.Context(), "ephemeral", nil)
		require.NoError(t, err)
		time.Sleep(time.Hour) // an idle client must not time out

		start := time.Now()
		thaw := conn.freeze()
		entry, err := observer.Get(t.Context(), "events/0")
		require.NoError(t, err)
		if took := time.Since(start); took < defaultHeartbeatTimeout/2 || took > defaultHeartbeatTimeout+time.Second {
			t.Errorf("timed out after %v", took)
		}
		if value, exited, reason := ParseDisconnect(entry); string(value) != "victim" || exited || reason != string(reasonTimeout) {
			t.Errorf("got %q", entry)
		}
		stored, err := observer.PutEphemeral(t.Context(), "ephemeral", []byte("observer"))
		if string(stored) != "observer" || err != nil {
			t.Errorf("ephemeral key was not deleted: %q, %v", stored, err)
		}
		time.Sleep(time.Minute)
		thaw()
		_, err = victim.Get(t.Context(), "never")
		var lost *LostError
		if !errors.As(err, &lost) || lost.Exited || !errors.Is(err, ErrLost) {
			t.Errorf("dropped client got %v, want a *LostError without Exited", err)
		}
		assert.ErrorContains(t, err, "declared failed")
		victim.Close()
	})
}

// A server that is starved of CPU time assumes that its clients are too.
func TestServerLagExtendsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newPipeListener()
		s := ServeListener(network, ServerConfig{})
		defer s.Close()
		slow, conn := network.dial(t)
		defer slow.Close()
		for range 20 {
			s.lag.worst.Store(int64(5 * time.Second))
			time.Sleep(s.lag.interval)
		}
		thaw := conn.freeze()
		for start := time.Now(); time.Since(start) < 2*defaultHeartbeatTimeout; time.Sleep(s.lag.interval) {
			s.lag.worst.Store(int64(5 * time.Second))
		}
		thaw()
		_, err := slow.Put(t.Context(), "key", nil)
		assert.NoError(t, err)
	})
}

// Uniformly slow replies indicate oversubscription rather than failure.
func TestClientLagExtendsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newPipeListener()
		s := ServeListener(network, ServerConfig{})
		defer s.Close()
		var slow [8]*client
		var conns [8]*freezableConn
		for i := range slow {
			slow[i], conns[i] = network.dial(t)
			defer slow[i].Close()
		}
		var first func()
		for round := range 13 { // clients run briefly each round; client 0 stalls for the last three
			var thaws []func()
			for i, c := range conns {
				if i > 0 || first == nil {
					thaws = append(thaws, c.freeze())
				}
			}
			if round >= 10 && first == nil {
				first, thaws = thaws[0], thaws[1:]
			}
			time.Sleep(defaultHeartbeatTimeout * 3 / 8)
			for _, thaw := range thaws {
				thaw()
			}
			time.Sleep(time.Millisecond)
		}
		first()
		_, err := slow[0].Put(t.Context(), "key", nil)
		assert.NoError(t, err)
	})
}

// A client that can send but not receive must not be able to report failures.
func TestAppendRequiresRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		local, remote := net.Pipe()
		defer remote.Close()
		received := make(chan op, 100)
		go func() {
			for {
				f, err := readFrame(remote)
				if err != nil {
					close(received)
					return
				}
				received <- f.op
			}
		}()
		c := newClient(local, "pipe", hello{}, defaultHeartbeatTimeout)
		_, err := c.Append(t.Context(), "log", nil)
		assert.ErrorIs(t, err, ErrLost)
		c.Close()
		for op := range received {
			if op == opAppend {
				t.Error("client sent opAppend without a reply from the server")
			}
		}
	})
}

func TestFrozenServer(t *testing.T) {
	const limit = 2 * time.Second
	addr, _, process := startChild(t, "frozen server", "")
	config := ClientConfig{heartbeatTimeout: limit}
	dial := func() *client {
		s, err := Dial(t.Context(), addr, config)
		require.NoError(t, err)
		t.Cleanup(func() { s.Close() })
		return s.(*client)
	}
	c := dial()
	_, err := c.Put(t.Context(), "key", nil)
	require.NoError(t, err)
	config.heartbeatTimeout = time.Minute // emulates the client in the server's own process
	local := dial()
	require.NoError(t, local.OnDisconnect(t.Context(), "events", nil))
	start := time.Now()
	require.NoError(t, process.Signal(syscall.SIGSTOP))
	_, err = c.Get(context.Background(), "never")
	var lost *LostError
	if !errors.As(err, &lost) || lost.Exited {
		t.Errorf("got %v", err)
	}
	if took := time.Since(start); took < limit/4 {
		t.Errorf("timed out after %v", took)
	}
	require.NoError(t, process.Signal(syscall.SIGCONT))
	_, err = local.Get(context.Background(), "never")
	if !errors.As(err, &lost) || lost.Exited {
		t.Errorf("after SIGCONT: %v", err)
	}
	assert.ErrorContains(t, err, "store server process was declared failed")
}

// A client that makes progress on a large response must not time out.
func TestSlowReaderIsAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newPipeListener()
		s := ServeListener(network, ServerConfig{})
		defer s.Close()
		local, remote := net.Pipe()
		network.conns <- remote
		_, err := new(storeDialer).handshake(local, endpoint{})
		require.NoError(t, err)
		c := newClient(&slowConn{local}, "pipe", hello{}, defaultHeartbeatTimeout)
		defer c.Close()
		value := make([]byte, MaxValue)
		_, err = s.table.put("large", value, nil)
		require.NoError(t, err)
		got, err := c.Get(t.Context(), "large")
		assert.NoError(t, err)
		assert.Len(t, got, len(value))
	})
}

// slowConn reads at 64 KiB/s.
type slowConn struct{ net.Conn }

func (s *slowConn) Read(p []byte) (int, error) {
	n, err := io.ReadAtLeast(s.Conn, p[:min(len(p), 64<<10)], 1)
	time.Sleep(time.Duration(n) * time.Second / (64 << 10))
	return n, err
}
