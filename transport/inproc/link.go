package inproc

import (
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// opKind distinguishes sends from receives.
type opKind int

const (
	opSend opKind = iota
	opRecv
)

var opNames = [2]string{opSend: "send", opRecv: "recv"}

// link connects two Conns. Its directions share no state, so both ranks can copy concurrently.
type link struct {
	ends [2]*Conn
	dirs [2]direction // dirs[i] carries what ends[i] sends
}

func newLink(cfg *Config, dialer, acceptor *Conn) *link {
	l := &link{ends: [2]*Conn{dialer, acceptor}}
	for side, c := range l.ends {
		c.link, c.side = l, side
		l.dirs[side].cfg = cfg
		l.dirs[side].ends = [2]*Conn{opSend: c, opRecv: l.ends[1-side]}
	}
	return l
}

// direction returns the direction that carries requests of the given kind from ends[side].
func (l *link) direction(side int, kind opKind) *direction {
	if kind == opRecv {
		side = 1 - side
	}
	return &l.dirs[side]
}

// fail fails the link with the error local for ends[side] and remote for its peer. It does not
// overwrite an earlier error.
func (l *link) fail(side int, local, remote error) {
	var cause [2]error
	cause[side], cause[1-side] = local, remote
	for i := range l.dirs {
		l.dirs[i].fail(cause[i], cause[1-i])
	}
}

// progress delivers the messages that have arrived by now, in both directions.
func (l *link) progress(now time.Time) {
	for i := range l.dirs {
		if !l.dirs[i].advance(now) {
			l.failTruncated()
		}
	}
}

// failTruncated fails the link with ErrTruncated.
func (l *link) failTruncated() { l.fail(0, transport.ErrTruncated, transport.ErrTruncated) }

// nextArrival returns the earliest time at which progress can deliver a message.
func (l *link) nextArrival() (at time.Time, ok bool) {
	for i := range l.dirs {
		if d, found := l.dirs[i].nextArrival(); found && (!ok || d.Before(at)) {
			at, ok = d, true
		}
	}
	return at, ok
}

// alive reports whether neither direction has failed.
func (l *link) alive() bool {
	return l.dirs[0].err(opSend) == nil && l.dirs[1].err(opSend) == nil
}
