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
//
//	          sends ---- dirs[0] ---> receives
//	ends[0]                                       ends[1]
//	       receives <--- dirs[1] ---- sends
type link struct {
	ends [2]*conn     // by side: the dialer and the acceptor; 1-side is the other end
	dirs [2]direction // dirs[side] carries what ends[side] sends
}

// newLink connects the two Conns to each other.
func newLink(cfg *Config, dialer, acceptor *conn) *link {
	l := &link{ends: [2]*conn{dialer, acceptor}}
	for side, c := range l.ends {
		c.link = l
		c.side = side
		l.dirs[side].cfg = cfg
		l.dirs[side].ends = [2]*conn{opSend: c, opRecv: l.ends[1-side]}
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

// fail fails the link with localErr for ends[side] and remoteErr for its peer. It does not overwrite
// an earlier error.
func (l *link) fail(side int, localErr, remoteErr error) {
	var errBySide [2]error
	errBySide[side] = localErr
	errBySide[1-side] = remoteErr

	for sender := range l.dirs {
		receiver := 1 - sender
		l.dirs[sender].fail(errBySide[sender], errBySide[receiver])
	}
}

// failTruncated fails both ends with ErrTruncated after deliver has broken one direction, even if the
// cause was a memory fault. That direction keeps its own errors.
func (l *link) failTruncated() {
	l.fail(0, transport.ErrTruncated, transport.ErrTruncated)
}

// progress delivers the messages that have arrived by now, in both directions.
func (l *link) progress(now time.Time) {
	for i := range l.dirs {
		broke := l.dirs[i].advance(now)
		if broke {
			l.failTruncated()
		}
	}
}

// nextArrival returns the earliest time at which progress can deliver a message.
func (l *link) nextArrival() (earliest time.Time, found bool) {
	for i := range l.dirs {
		arrival, ok := l.dirs[i].nextArrival()
		if !ok {
			continue
		}
		if !found || arrival.Before(earliest) {
			earliest = arrival
			found = true
		}
	}
	return earliest, found
}

// alive reports whether neither direction has failed.
func (l *link) alive() bool {
	return !l.dirs[0].failed() && !l.dirs[1].failed()
}
