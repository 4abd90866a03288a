package rendezvous

import (
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/ringo-ccl/ringo/internal/auth"
	"github.com/ringo-ccl/ringo/internal/connlimit"
)

// accept takes connections until Close or Retire.
func (s *Server) accept() {
	for pause := time.Millisecond; ; {
		conn, err := s.listener.Accept()
		s.trouble.Store(&err)
		if err == nil {
			pause = time.Millisecond
			s.take(conn)
			continue
		}
		if errors.Is(err, net.ErrClosed) || s.isClosing() {
			return
		}
		s.config.Log.Warn("rendezvous store cannot accept; it tries again", "addr", s.Addr(), "reason", err, "pause", pause)
		select {
		case <-time.After(pause): // out of descriptors, mostly
		case <-s.closing:
			return
		}
		pause = min(2*pause, time.Second)
	}
}

// take gives conn a place at the door and lets it prove itself there.
func (s *Server) take(conn net.Conn) {
	v, gone := s.door.Enter(conn)
	if gone != nil {
		s.refuse(gone, errors.New("it was silent, and others needed its place in the handshake"))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosing() {
		conn.Close()
		return
	}
	s.sessions[conn] = nil
	s.all.Go(func() {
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
func (s *Server) serve(v *connlimit.Visitor) {
	conn := v.Conn
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(s.config.HandshakeTimeout))
	err := auth.Server(v, purpose, s.config.Token)
	var g greeting
	if err == nil {
		g, err = s.meet(conn)
	}
	if stayed := s.door.Leave(v, err == nil); err != nil {
		if stayed && !s.isClosing() {
			s.refuse(conn, err)
		}
		return
	}
	conn.SetDeadline(time.Time{})
	session := newSession(s, conn, g)
	if last, err := s.admit(session); err != nil {
		session.part(last)
		if !errors.Is(err, ErrClosed) {
			s.refuse(conn, err)
		}
		return
	}
	session.run()
}

// meet reads who the client is.
func (s *Server) meet(conn net.Conn) (greeting, error) {
	g, f, err := readGreeting(conn)
	if err == nil && f.op != opGreet {
		err = fmt.Errorf("%w: op %d in place of a greeting", errFrame, f.op)
	}
	return g, err
}

// admit greets a new client, if it belongs here. Otherwise, last is what to tell
// it.
func (s *Server) admit(one *session) (last frame, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch g := one.client; {
	case s.isClosing() || s.retired:
		return frame{op: opClosed}, ErrClosed
	case g.Asks:
		return frame{op: opOther, value: s.greeting.encode()}, fmt.Errorf("%s asked who serves here", g.who())
	case g.Job != s.config.Job:
		return frame{op: opOther, value: s.greeting.encode()}, fmt.Errorf("%s is of %s, not of %s", g.who(), called(g.Job), called(s.config.Job))
	case s.clients >= s.config.Clients:
		err := fmt.Errorf("%d clients are connected already", s.clients)
		return frame{op: opDrop, value: []byte(err.Error())}, err
	}
	s.sessions[one.conn] = one
	s.clients++
	one.out.post(frame{op: opGreet, value: s.greeting.encode()})
	return frame{}, nil
}

// refuse hangs up on a connection that does not become a client.
func (s *Server) refuse(conn net.Conn, reason error) {
	s.refusals.Note(s.config.Log, "rendezvous store refused a connection", conn.RemoteAddr(), reason)
	conn.Close()
}
