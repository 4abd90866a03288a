package rendezvous

import (
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/ringo-ccl/ringo/internal/auth"
	"github.com/ringo-ccl/ringo/internal/connlimit"
)

// acceptLoop takes connections until Close or Retire.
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
		s.config.Log.Warn("rendezvous store cannot accept; it tries again", "addr", s.Addr(), "reason", err, "pause", backoff)
		select {
		case <-time.After(backoff): // out of descriptors, mostly
		case <-s.closing:
			return
		}
		backoff = min(2*backoff, time.Second)
	}
}

// startConn gives conn a place at the door and lets it prove itself there.
func (s *Server) startConn(conn net.Conn) {
	v, evicted := s.limiter.Add(conn)
	if evicted != nil {
		s.reject(evicted, errors.New("it was silent, and others needed its place in the handshake"))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosing() {
		conn.Close()
		return
	}
	s.sessions[conn] = nil
	s.wg.Go(func() {
		s.serve(v)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.sessions[conn] != nil {
			s.clients--
		}
		delete(s.sessions, conn)
	})
}

// serve leads one connection through the handshake and its session.
func (s *Server) serve(v *connlimit.PendingConn) {
	conn := v.Conn
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(s.config.HandshakeTimeout))
	err := auth.Server(v, protocol, s.config.Token)
	var g hello
	if err == nil {
		g, err = s.readClientHello(conn)
	}
	if pending := s.limiter.Done(v, err == nil); err != nil {
		if pending && !s.isClosing() {
			s.reject(conn, err)
		}
		return
	}
	conn.SetDeadline(time.Time{})
	session := newSession(s, conn, g)
	if last, err := s.admit(session); err != nil {
		session.closeAndDrain(last)
		if !errors.Is(err, ErrClosed) {
			s.reject(conn, err)
		}
		return
	}
	session.run()
}

// readClientHello reads who the client is.
func (s *Server) readClientHello(conn net.Conn) (hello, error) {
	g, f, err := readHello(conn)
	if err == nil && f.op != opHello {
		err = fmt.Errorf("%w: op %d in place of a greeting", errFrame, f.op)
	}
	return g, err
}

// admit greets a new client, if it belongs here. Otherwise, last is what to tell
// it.
func (s *Server) admit(sess *session) (last frame, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch g := sess.client; {
	case s.isClosing() || s.draining:
		return frame{op: opClosed}, ErrClosed
	case g.Probe:
		return frame{op: opInUse, value: s.hello.encode()}, fmt.Errorf("%s asked who serves here", g.label())
	case g.Job != s.config.Job:
		return frame{op: opInUse, value: s.hello.encode()}, fmt.Errorf("%s is of %s, not of %s", g.label(), describeJob(g.Job), describeJob(s.config.Job))
	case s.clients >= s.config.MaxClients:
		err := fmt.Errorf("%d clients are connected already", s.clients)
		return frame{op: opDrop, value: []byte(err.Error())}, err
	}
	s.sessions[sess.conn] = sess
	s.clients++
	sess.out.send(frame{op: opHello, value: s.hello.encode()})
	return frame{}, nil
}

// reject hangs up on a connection that does not become a client.
func (s *Server) reject(conn net.Conn, reason error) {
	s.rejections.Record(s.config.Log, "rendezvous store refused a connection", conn.RemoteAddr(), reason)
	conn.Close()
}
