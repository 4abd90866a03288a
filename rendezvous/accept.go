package rendezvous

import (
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/ringo-ccl/ringo/internal/auth"
	"github.com/ringo-ccl/ringo/internal/connlimit"
)

// acceptLoop accepts connections until Close or StopAccepting.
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
		select {
		case <-time.After(backoff): // usually out of file descriptors
		case <-s.closing:
			return
		}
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
	conn.SetDeadline(time.Now().Add(s.config.HandshakeTimeout))
	err := auth.Server(pc, protocol, s.config.Token)
	var peer hello
	if err == nil {
		peer, err = s.readClientHello(conn)
	}
	if pending := s.limiter.Done(pc, err == nil); err != nil {
		if pending && !s.isClosing() {
			s.reject(conn, err)
		}
		return
	}
	conn.SetDeadline(time.Time{})
	session := newSession(s, conn, peer)
	if last, err := s.admit(session); err != nil {
		session.closeAndDrain(last)
		if !errors.Is(err, ErrClosed) {
			s.reject(conn, err)
		}
		return
	}
	session.run()
}

func (s *Server) readClientHello(conn net.Conn) (hello, error) {
	peer, f, err := readHello(conn)
	if err == nil && f.op != opHello {
		err = fmt.Errorf("%w: got op %d, want hello", errFrame, f.op)
	}
	return peer, err
}

// admit registers a session and sends the server's hello. If the client is rejected, admit returns
// the final frame to send to it.
func (s *Server) admit(sess *session) (last frame, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch peer := sess.client; {
	case s.isClosing() || s.draining:
		return frame{op: opClosed}, ErrClosed
	case peer.Probe:
		return frame{op: opInUse, value: s.hello.encode()}, fmt.Errorf("identity probe from %s", peer.label())
	case peer.Job != s.config.Job:
		err := fmt.Errorf("%s belongs to %s, want %s", peer.label(), describeJob(peer.Job), describeJob(s.config.Job))
		return frame{op: opInUse, value: s.hello.encode()}, err
	case s.clients >= s.config.MaxClients:
		err := fmt.Errorf("client limit of %d reached", s.clients)
		return frame{op: opDrop, value: []byte(err.Error())}, err
	}
	s.sessions[sess.conn] = sess
	s.clients++
	sess.out.send(frame{op: opHello, value: s.hello.encode()})
	return frame{}, nil
}

// reject logs the reason and closes conn.
func (s *Server) reject(conn net.Conn, reason error) {
	s.rejections.Record(s.config.Log, "rendezvous store refused a connection", conn.RemoteAddr(), reason)
	conn.Close()
}
