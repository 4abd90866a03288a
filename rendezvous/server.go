package rendezvous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/transport"
)

// ServerConfig configures a [Server]. The zero value is valid.
type ServerConfig struct {
	// Token is the shared secret that authenticates both sides, of at least 16 bytes. If it is empty and
	// TLS is zero, any process that can connect may join, and connections are not encrypted.
	Token []byte
	// TLS names certificates that both sides need, in addition to the token if there is one.
	TLS transport.TLSFiles
	// Job is the job ID. Clients with a different ID get an InUseError.
	Job string
	// AnyJob admits the clients of all jobs and gives each job ID its own keys and leases. The jobs
	// share the token and the size limits.
	AnyJob bool
	// Name identifies this process in errors and logs, for example "rank 0".
	Name string
	// Log receives a warning for each expired lease and rate-limited warnings for rejected
	// connections. If Log is nil, nothing is logged.
	Log *slog.Logger
	// MaxClients limits the number of connected clients. The default is 16384.
	MaxClients int

	embedded         bool
	handshakeTimeout time.Duration
	maxHandshakes    int           // concurrent; see connlimit.Limiter
	logInterval      time.Duration // between warnings about rejected connections
}

func (c ServerConfig) withDefaults() ServerConfig {
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	c.MaxClients = cmp.Or(c.MaxClients, 16384)
	c.handshakeTimeout = cmp.Or(c.handshakeTimeout, handshakeTimeout)
	c.maxHandshakes = cmp.Or(c.maxHandshakes, 1024)
	c.logInterval = cmp.Or(c.logInterval, 10*time.Second)
	return c
}

// Server is a TCP store server. Clients connect to it with [Dial].
type Server struct {
	config     ServerConfig
	hello      hello
	listener   net.Listener
	table      *table
	limiter    *connlimit.Limiter
	rejections connlimit.RejectionLog
	acceptErr  atomic.Pointer[error] // result of the latest Accept
	wg         sync.WaitGroup

	mu       sync.Mutex
	sessions map[net.Conn]*session // nil values for connections in the handshake
	clients  int                   // number of non-nil sessions
}

// Serve listens on addr ("host:port"; an empty host means all interfaces, port
// 0 any free port) and serves an empty store there until Close. ctx bounds only
// the call.
func Serve(ctx context.Context, addr string, config ServerConfig) (*Server, error) {
	if err := auth.Check(config.Token, config.TLS); err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp", addr)
	if errors.Is(err, connlimit.ErrAddrInUse) {
		return nil, fmt.Errorf("rendezvous: %s is in use, possibly by another job; "+
			"set RINGO_STORE=tcp://HOST:PORT with a free port on all ranks: %w", addr, err)
	}
	if err != nil {
		return nil, fmt.Errorf("rendezvous: serve the store on %s: %w", addr, err)
	}
	return ServeListener(l, config), nil
}

// ServeListener serves an empty store on l. The server takes ownership of l.
func ServeListener(l net.Listener, config ServerConfig) *Server {
	s := &Server{
		config:   config.withDefaults(),
		listener: l,
		table:    newTable(),
		sessions: make(map[net.Conn]*session),
	}
	s.hello = newHello(config.Job, config.Name)
	s.hello.Server, s.hello.Since, s.hello.Embedded = nonce(), time.Now().Unix(), config.embedded
	s.limiter = connlimit.New(s.config.maxHandshakes)
	s.rejections = connlimit.RejectionLog{Interval: s.config.logInterval}
	s.wg.Go(s.acceptLoop)
	return s
}

// Addr returns the listening address as "host:port".
func (s *Server) Addr() string { return s.listener.Addr().String() }

// Stats returns the current size of the store, summed over all jobs.
func (s *Server) Stats() Stats {
	stats := s.table.stats()
	s.mu.Lock()
	defer s.mu.Unlock()
	stats.Clients = s.clients
	return stats
}

// ProcessExited ends the leases of a process on the server's host. A supervisor calls it when a
// child has exited.
func (s *Server) ProcessExited(pid int) {
	s.table.eachLease(func(id LeaseID, l *lease) {
		if peer := &l.holder.(*session).client; peer.local && peer.PID == pid {
			s.table.revoke(id, l)
		}
	})
}

// Close shuts down the store. Clients receive the changes that they watch and then [ErrLost]. Close
// waits up to about one second for them to disconnect.
func (s *Server) Close() error {
	err := s.shutdown()
	s.wg.Wait()
	return err
}

// fail closes a server whose local client could not connect. It returns err, annotated with any
// accept error.
func (s *Server) fail(err error) error {
	if acceptErr := s.acceptErr.Load(); acceptErr != nil && *acceptErr != nil {
		err = fmt.Errorf("%w: the store server in this process cannot accept connections: %w", err, *acceptErr)
	}
	return errors.Join(err, s.Close())
}

// shutdown starts closing the server and its sessions.
func (s *Server) shutdown() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosing() {
		return nil
	}
	s.table.close()
	for conn, session := range s.sessions {
		if session == nil {
			conn.Close()
		} else {
			s.wg.Go(session.shutdown)
		}
	}
	return s.listener.Close()
}

func (s *Server) isClosing() bool { return isDone(s.table.closed) }

// acceptLoop accepts connections until Close.
func (s *Server) acceptLoop() {
	for backoff := time.Millisecond; ; {
		conn, err := s.listener.Accept()
		s.acceptErr.Store(&err)
		if err == nil {
			backoff = time.Millisecond
			s.startConn(conn)
			continue
		}
		if errors.Is(err, net.ErrClosed) || s.isClosing() {
			return
		}
		s.config.Log.Warn("rendezvous store cannot accept connections; retrying",
			"addr", s.Addr(), "reason", err, "backoff", backoff)
		sleep.UnlessClosed(s.table.closed, backoff) // usually out of file descriptors
		backoff = min(2*backoff, time.Second)
	}
}

// startConn adds conn to the handshake limiter and serves it in a new goroutine.
func (s *Server) startConn(conn net.Conn) {
	pc, evicted := s.limiter.Add(conn)
	if evicted != nil {
		s.reject(evicted, errors.New("evicted: too many pending handshakes"))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosing() {
		conn.Close()
		return
	}
	s.sessions[conn] = nil
	s.wg.Go(func() {
		s.serve(pc)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.sessions[conn] != nil {
			s.clients--
		}
		delete(s.sessions, conn)
	})
}

// serve runs the handshake and then the session of one connection.
func (s *Server) serve(pc *connlimit.PendingConn) {
	conn := pc.Conn
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(s.config.handshakeTimeout))
	secured, peer, err := s.handshake(pc)
	if pending := s.limiter.Done(pc, err == nil); err != nil {
		if pending && !s.isClosing() && !isHangup(err) {
			s.reject(conn, err)
		}
		return
	}
	conn.SetDeadline(time.Time{})
	session := newSession(s, secured, peer)
	if last, err := s.admit(conn, session); err != nil {
		conn.SetDeadline(time.Now().Add(closeTimeout))
		secured.Write(last.bytes())
		if !errors.Is(err, ErrClosed) {
			s.reject(conn, err)
		}
		return
	}
	session.run()
}

// isHangup reports whether the peer closed the connection. That is normal during a handshake, because
// a client dials all of the server's addresses and keeps only the first connection.
func isHangup(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, connlimit.ErrReset) || errors.Is(err, syscall.EPIPE)
}

// handshake authenticates a client and returns the connection to use and its hello.
func (s *Server) handshake(pc *connlimit.PendingConn) (net.Conn, hello, error) {
	conn, err := auth.Server(pc.Conn, pc, auth.Config{Protocol: protocol, Token: s.config.Token, TLS: s.config.TLS})
	if err != nil {
		return nil, hello{}, err
	}
	peer, f, err := readHello(conn)
	if err == nil && f.op != opHello {
		err = fmt.Errorf("%w: got op %d, want hello", errFrame, f.op)
	}
	return conn, peer, err
}

// admit registers the session on conn. If the client is rejected, admit returns the final frame to send to it
// and the reason, which is ErrClosed if it needs no warning.
func (s *Server) admit(conn net.Conn, sess *session) (last frame, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if sess.client.Attempt > 0 {
		for _, old := range s.sessions {
			if old != nil && old.client.Client == sess.client.Client && old.client.Attempt < sess.client.Attempt {
				old.conn.Close()
				sess.replaces = append(sess.replaces, old.done)
			}
		}
	}
	switch peer := sess.client; {
	case s.isClosing():
		return frame{op: opClosed}, ErrClosed
	case peer.Probe, peer.Server != "" && peer.Server != s.hello.Server: // the latter is a client of an earlier server
		return frame{op: opInUse, value: s.hello.encode(sess.conn)}, ErrClosed
	case peer.Job != s.config.Job && !s.config.AnyJob:
		err := fmt.Errorf("%s belongs to %s, want %s", peer.label(), describeJob(peer.Job), describeJob(s.config.Job))
		return frame{op: opInUse, value: s.hello.encode(sess.conn)}, err
	case s.clients >= s.config.MaxClients:
		err := fmt.Errorf("client limit of %d reached", s.clients)
		return frame{op: opDrop, value: []byte(err.Error())}, err
	}
	s.sessions[conn] = sess
	s.clients++
	return frame{}, nil
}

// reject logs the reason and closes conn.
func (s *Server) reject(conn net.Conn, reason error) {
	s.rejections.Record(s.config.Log, "rendezvous store refused a connection", conn.RemoteAddr(), reason)
	conn.Close()
}
