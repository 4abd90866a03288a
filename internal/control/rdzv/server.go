package rdzv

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
	// TLS is zero, the user key takes its place; see [launcher.Launch.NeedsUserKey].
	Token []byte
	// TLS names certificates that both sides need, in addition to the token if there is one.
	TLS transport.TLSFiles
	// Insecure disables the user key. Without Token and TLS, any process that can connect may then join,
	// and connections are not encrypted.
	Insecure bool
	// Job is the job ID. Clients with a different ID get an InUseError.
	Job string
	// AnyJob admits the clients of all jobs and gives each job ID its own keys and leases. The jobs
	// share the token and the size limits. A client without a job ID gets ErrDenied.
	AnyJob bool
	// Name identifies this process in errors and logs, for example "rank 0".
	Name string
	// Log receives a warning for each expired lease and rate-limited warnings for rejected
	// connections. If Log is nil, nothing is logged.
	Log *slog.Logger
	// MaxClients limits the number of connected clients. The default is 16384.
	MaxClients int
	// State makes the store survive a restart or a crash of its server; see [LoadState]. Clients see only
	// changes that have been saved. They wait for a new server with that state at the same address, which
	// gives each lease its full TTL. While saving fails, requests return a temporary error and leases are
	// still renewed. If State is nil, the store starts empty and ends with the server.
	State *State

	embedded bool // the server runs inside a rank

	// Only tests change these.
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
	emptySince time.Time // when the server has started; zero if it has restored a state
	listener   net.Listener
	table      *table
	limiter    *connlimit.Limiter
	rejections connlimit.RejectionLog
	acceptErr  atomic.Pointer[error] // result of the latest Accept
	wg         sync.WaitGroup        // all goroutines of the server and its sessions

	busy    *busyDetector
	sockets sync.Map // the set of the sessions' *pulseConn, which can be iterated without a lock

	// mu is acquired before the table's lock. shutdown holds it to close the table, so a connection
	// is either in sessions by then or is refused.
	mu       sync.Mutex
	sessions map[net.Conn]*session // by accepted connection; nil until the client is admitted
	clients  int                   // number of non-nil sessions
	stopped  bool                  // shutdown has run; a handover closes the table earlier
}

// Serve listens on addr ("host:port"; an empty host means all interfaces, port 0 any free port) and
// serves a store there until Close. ctx bounds only the call.
func Serve(ctx context.Context, addr string, config ServerConfig) (*Server, error) {
	var err error
	config.Token, err = auth.TokenOrUserKey(config.Token, config.TLS, config.Insecure)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}

	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, listenError(addr, err)
	}
	return ServeListener(l, config), nil
}

// ServeListener serves a store on l. The server takes ownership of l. If the credentials are
// unusable, it logs an error and admits no client.
func ServeListener(l net.Listener, config ServerConfig) *Server {
	config = config.withDefaults()

	var err error
	config.Token, err = auth.TokenOrUserKey(config.Token, config.TLS, config.Insecure)
	if err != nil {
		config.Log.Error("rendezvous store cannot admit clients", "reason", err)
		config.Token = []byte(auth.NewToken())
	}

	identity := newHello(config.Job, config.Name)
	identity.Server = nonce()
	identity.Since = time.Now().Unix()
	identity.Embedded = config.embedded
	identity.Loopback = connlimit.AddrOf(l.Addr()).IsLoopback()
	identity.Shared = config.AnyJob

	s := &Server{
		config:     config,
		hello:      identity,
		listener:   l,
		table:      newTable(),
		limiter:    connlimit.New(config.maxHandshakes),
		rejections: connlimit.RejectionLog{Interval: config.logInterval},
		sessions:   make(map[net.Conn]*session),
	}
	if state := config.State; state != nil {
		s.hello.Server = state.server
		s.hello.Durable = state.storage != nil
		s.table.restore(state)
	}
	if config.State == nil || config.State.isNew {
		s.emptySince = time.Now()
	}
	if s.hello.Durable {
		s.wg.Go(func() { s.table.saveLoop(config.State.storage, config.Log) })
	}

	s.busy = newBusyDetector(answerTimeout(idleTTL), s.pulseClients)
	s.wg.Go(s.acceptLoop)
	return s
}

// pulseClients tells all clients that the server is alive but busy. The scheduler may preempt a call before
// it has reached all clients. Each call therefore skips the clients that have had a pulse within the last few
// intervals, so that the others get theirs.
func (s *Server) pulseClients(interval time.Duration) {
	const skippedCalls = 3
	for socket := range s.sockets.Range {
		socket.(*pulseConn).pulse(skippedCalls * interval)
	}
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
		sess, renewed := l.holder.(*session) // a restored lease has none yet
		if renewed && sess.client.local && sess.client.PID == pid {
			s.table.revoke(id, l)
		}
	})
}

// Close shuts down the store. Clients receive the changes that they watch and then [ErrLost]. Close
// waits up to about one second for them to disconnect. A server with a State only disconnects them.
func (s *Server) Close() error {
	err := s.shutdown()
	s.wg.Wait()
	return err
}

// fail closes a server whose local client could not connect. It returns err, annotated with any
// accept error.
func (s *Server) fail(err error) error {
	if acceptErr := s.acceptError(); acceptErr != nil {
		err = fmt.Errorf("%w: the store server in this process cannot accept connections: %w", err, acceptErr)
	}
	closeErr := s.Close()
	return errors.Join(err, closeErr)
}

// acceptError returns the error of the latest Accept, if there was one.
func (s *Server) acceptError() error {
	latest := s.acceptErr.Load()
	if latest == nil {
		return nil
	}
	return *latest
}

// shutdown starts closing the server and its sessions.
func (s *Server) shutdown() error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.stopped {
		return nil
	}
	s.stopped = true

	s.busy.stop()
	s.table.close()
	for conn, sess := range s.sessions {
		switch {
		case sess == nil: // in its handshake
			conn.Close()
		case s.hello.Durable:
			sess.conn.Close()
		default:
			s.wg.Go(sess.shutdown)
		}
	}
	return s.listener.Close()
}

func (s *Server) isClosing() bool { return isDone(s.table.closed) }

// acceptLoop accepts connections until Close.
func (s *Server) acceptLoop() {
	const (
		firstPause = time.Millisecond
		maxPause   = time.Second
	)
	pause := firstPause
	for {
		conn, err := s.listener.Accept()
		s.acceptErr.Store(&err)
		if err == nil {
			pause = firstPause
			s.startConn(conn)
			continue
		}
		if errors.Is(err, net.ErrClosed) || s.isClosing() {
			return
		}

		// The process is usually out of file descriptors, which may pass.
		s.config.Log.Warn("rendezvous store cannot accept connections; retrying",
			"addr", s.Addr(), "reason", err, "backoff", pause)
		sleep.UnlessClosed(s.table.closed, pause)
		pause = min(2*pause, maxPause)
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
		s.forget(conn)
	})
}

// forget removes a connection that has ended.
func (s *Server) forget(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.sessions[conn] != nil {
		s.clients--
	}
	delete(s.sessions, conn)
}

// serve runs the handshake and then the session of one connection.
func (s *Server) serve(pc *connlimit.PendingConn) {
	conn := pc.Conn
	socket := newPulseConn(conn)
	defer socket.Close()

	conn.SetDeadline(time.Now().Add(s.config.handshakeTimeout))
	secured, client, err := s.handshake(socket, pc)
	stillPending := s.limiter.Done(pc, err == nil)
	if err != nil {
		isRoutine := isHangup(err) || errors.Is(err, auth.ErrOtherService)

		// A connection that is no longer pending was evicted, which startConn has logged.
		if stillPending && !s.isClosing() && !isRoutine {
			s.reject(conn, err)
		}
		return
	}
	if !stillPending { // startConn is closing it
		return
	}
	conn.SetDeadline(time.Time{})

	sess := newSession(s, secured, socket, client)
	if r := s.admit(conn, sess); r != nil {
		conn.SetDeadline(time.Now().Add(closeTimeout))
		secured.Write(r.answer.bytes())
		if r.warning != nil {
			s.reject(conn, r.warning)
		}
		return
	}

	socket.onPulse = sess.handlePulse
	socket.coverFor(answerTimeout(idleTTL))
	s.sockets.Store(socket, nil)
	defer s.sockets.Delete(socket)
	sess.run()
}

// isHangup reports whether the peer closed the connection. That is normal during a handshake, because
// a client dials all of the server's addresses and keeps only the first connection.
func isHangup(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, connlimit.ErrReset) || errors.Is(err, syscall.EPIPE)
}

// handshake authenticates a client and returns the connection to use and its hello.
func (s *Server) handshake(socket *pulseConn, pc *connlimit.PendingConn) (net.Conn, hello, error) {
	config := auth.Config{Protocol: protocol, Token: s.config.Token, TLS: s.config.TLS}
	conn, err := auth.Server(socket, pc, config) // the preamble has no bytes that need escaping
	if err != nil {
		return nil, hello{}, err
	}

	client, f, err := readHello(conn)
	if err != nil {
		return nil, hello{}, err
	}
	if f.op != opHello {
		return nil, hello{}, fmt.Errorf("%w: got op %d, want hello", errFrame, f.op)
	}
	return conn, client, nil
}

// refusal describes why an authenticated client gets no session.
type refusal struct {
	answer  frame // replaces the server's hello
	warning error // for the log; nil if the refusal is routine
}

// admit registers sess as the session on conn and returns nil, unless it refuses the client.
func (s *Server) admit(conn net.Conn, sess *session) *refusal {
	s.mu.Lock()
	defer s.mu.Unlock()

	if reconnecting := sess.client.Attempt > 0; reconnecting {
		s.closeEarlierSessions(sess)
	}
	if r := s.checkClient(sess); r != nil {
		return r
	}
	s.sessions[conn] = sess
	s.clients++
	return nil
}

// closeEarlierSessions disconnects the sessions that sess replaces, and makes it wait for them. It
// compares attempt numbers, because the hello of an abandoned attempt can arrive after that of a later
// one. The caller holds mu.
func (s *Server) closeEarlierSessions(sess *session) {
	for _, old := range s.sessions {
		sameClient := old != nil && old.client.Client == sess.client.Client
		if sameClient && old.client.Attempt < sess.client.Attempt {
			old.conn.Close()
			sess.replaces = append(sess.replaces, old.done)
		}
	}
}

// checkClient returns the reason to refuse the client of sess, or nil. The caller holds mu.
func (s *Server) checkClient(sess *session) *refusal {
	client := sess.client
	wantsOtherServer := client.Server != "" && client.Server != s.hello.Server // an earlier one at this address
	wrongJob := client.Job != s.config.Job && !s.config.AnyJob

	switch {
	case s.isClosing() && s.hello.Durable:
		return &refusal{answer: frame{op: opDrop, value: []byte("it is stopping")}} // the client tries again
	case s.isClosing():
		return &refusal{answer: frame{op: opClosed}}
	case client.Probe, wantsOtherServer:
		return &refusal{answer: frame{op: opInUse, value: s.hello.encode(sess.conn)}}
	case wrongJob:
		err := fmt.Errorf("%s belongs to %s, want %s", client.label(), describeJob(client.Job), describeJob(s.config.Job))
		return &refusal{answer: frame{op: opInUse, value: s.hello.encode(sess.conn)}, warning: err}
	case s.config.AnyJob && client.Job == "":
		return &refusal{answer: frame{op: opNeedsJob}, warning: fmt.Errorf("%s has no job ID", client.label())}
	case s.clients >= s.config.MaxClients:
		err := fmt.Errorf("client limit of %d reached", s.clients)
		return &refusal{answer: frame{op: opDrop, value: []byte(err.Error())}, warning: err}
	}
	return nil
}

// reject logs the reason and closes conn.
func (s *Server) reject(conn net.Conn, reason error) {
	s.rejections.Record(s.config.Log, "rendezvous store refused a connection", conn.RemoteAddr(), reason)
	conn.Close()
}
