package inproc

import (
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// opKind tells the two queues of a direction apart.
type opKind int

const (
	opSend opKind = iota
	opRecv
)

var opNames = [2]string{opSend: "send", opRecv: "recv"}

// link joins two Conns. Its directions share nothing, so the ranks can copy in
// both at once.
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

// direction returns the one in which the end at side does h.
func (l *link) direction(side int, h opKind) *direction {
	if h == opRecv {
		side = 1 - side
	}
	return &l.dirs[side]
}

// fail ends the link with one error for the end at side and one for its peer.
// An error that is there already stays.
func (l *link) fail(side int, local, remote error) {
	var cause [2]error
	cause[side], cause[1-side] = local, remote
	for i := range l.dirs {
		l.dirs[i].fail(cause[i], cause[1-i])
	}
}

// progress matches what can be matched by now in both directions.
func (l *link) progress(now time.Time) {
	for i := range l.dirs {
		if !l.dirs[i].advance(now) {
			l.truncated()
		}
	}
}

// truncated ends the link after a send that was longer than its receive.
func (l *link) truncated() { l.fail(0, transport.ErrTruncated, transport.ErrTruncated) }

// nextArrival is the earliest time at which progress would match something.
func (l *link) nextArrival() (at time.Time, ok bool) {
	for i := range l.dirs {
		if d, some := l.dirs[i].nextArrival(); some && (!ok || d.Before(at)) {
			at, ok = d, true
		}
	}
	return at, ok
}

// alive reports whether both directions still work.
func (l *link) alive() bool {
	return l.dirs[0].err(opSend) == nil && l.dirs[1].err(opSend) == nil
}
