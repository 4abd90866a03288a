package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/connlimit"
)

// ServerConfig says how a Server treats its clients. The zero value works.
type ServerConfig struct {
	// Token is the job's shared secret, which clients must prove to know. With
	// an empty one, whoever reaches the address may join.
	Token []byte
	// Job is the job's identity. Clients of another are refused, and told who
	// serves here.
	Job string
	// Name is what people call this process in its job, as in "rank 0".
	Name string
	// Log takes a line for each client that is lost, with its address and the
	// reason, and now and then one for those that are refused. Nil discards them.
	Log *slog.Logger
	// HandshakeTimeout is how long a new connection has to prove that it knows
	// the token. Zero means 15 s.
	HandshakeTimeout time.Duration
	// MaxHandshakes is how many connections may be in the handshake at once. For
	// more, the oldest silent one of the address that has the most goes. Zero
	// means 1024.
	MaxHandshakes int
	// MaxClients is how many clients may be connected at once; more are refused.
	// Zero means 16384.
	MaxClients int

	heartbeatTimeout time.Duration // how long a client may say nothing
	logInterval      time.Duration // between lines about refused connections
}

func (c ServerConfig) withDefaults() ServerConfig {
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.HandshakeTimeout == 0 {
		c.HandshakeTimeout = 15 * time.Second
	}
	if c.MaxHandshakes == 0 {
		c.MaxHandshakes = 1024
	}
	if c.MaxClients == 0 {
		c.MaxClients = 16384
	}
	if c.logInterval == 0 {
		c.logInterval = 10 * time.Second
	}
	if c.heartbeatTimeout == 0 {
		c.heartbeatTimeout = defaultHeartbeatTimeout
	}
	return c
}

// Server is a store that ranks reach by TCP, with Dial.
type Server struct {
	config     ServerConfig
	hello      hello
	listener   net.Listener
	table      *table
	limiter    *connlimit.Limiter
	rejections connlimit.RejectionLog
	lag        *lagMeter             // of beat
	acceptErr  atomic.Pointer[error] // of the last try to accept
	closing    chan struct{}         // closed by Close
	wg         sync.WaitGroup

	mu       sync.Mutex
	sessions map[net.Conn]*session // nil for those at the door
	clients  int                   // sessions that are not nil
	draining bool
}

// Serve listens on addr ("host:port"; an empty host means all interfaces, port
// 0 any free port) and serves an empty store there until Close. ctx bounds only
// the call.
func Serve(ctx context.Context, addr string, config ServerConfig) (*Server, error) {
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp", addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("rendezvous: port of %s is taken, perhaps by another job; set RINGO_STORE=tcp://HOST:PORT with a free port on all ranks: %w", addr, err)
	}
	if err != nil {
		return nil, fmt.Errorf("rendezvous: serve the store on %s: %w", addr, err)
	}
	return ServeListener(l, config), nil
}

// ServeListener serves an empty store on l, which it owns from now on.
func ServeListener(l net.Listener, config ServerConfig) *Server {
	s := &Server{
		config:   config.withDefaults(),
		listener: l,
		table:    newTable(),
		closing:  make(chan struct{}),
		sessions: make(map[net.Conn]*session),
	}
	s.hello = newHello(config.Job, config.Name)
	s.hello.Server, s.hello.Since = nonce(), time.Now().Unix()
	s.limiter = connlimit.New(s.config.MaxHandshakes)
	s.rejections = connlimit.RejectionLog{Interval: s.config.logInterval}
	s.lag = newLagMeter(s.config.heartbeatTimeout / ticksPerTimeout)
	s.wg.Go(s.acceptLoop)
	s.wg.Go(s.heartbeatLoop)
	return s
}

// Addr is where the server listens, as "host:port".
func (s *Server) Addr() string { return s.listener.Addr().String() }

// Close ends the store: calls that wait get ErrClosed, and wills are not executed.
// It returns when all connections are gone, at the latest after about a second.
func (s *Server) Close() error {
	err := s.shutdown(frame{op: opClosed})
	s.wg.Wait()
	return err
}

// fail closes a server whose own process cannot join it, and returns err with what keeps everybody out.
func (s *Server) fail(err error) error {
	if acceptErr := s.acceptErr.Load(); acceptErr != nil && *acceptErr != nil {
		err = fmt.Errorf("%w: the store, which this process serves, can let nobody in: %w", err, *acceptErr)
	}
	return errors.Join(err, s.Close())
}

// shutdown closes the server with f as its last word to the clients.
func (s *Server) shutdown(f frame) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosing() {
		return nil
	}
	close(s.closing)
	s.table.close()
	for conn, session := range s.sessions {
		if session == nil {
			conn.Close()
		} else {
			session.beginClose(f)
		}
	}
	if err := s.listener.Close(); !errors.Is(err, net.ErrClosed) { // by Retire
		return err
	}
	return nil
}

// StopAccepting lets nobody in any more: who dials looks for the next server, which may
// listen at the same port. The clients that there are stay.
func (s *Server) StopAccepting() {
	s.mu.Lock()
	s.draining = true
	s.mu.Unlock()
	s.listener.Close()
}

func (s *Server) isClosing() bool {
	select {
	case <-s.closing:
		return true
	default:
		return false
	}
}
