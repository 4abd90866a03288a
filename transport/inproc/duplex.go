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

// duplex connects two Conns. Its directions share no state, so both ranks can copy concurrently.
//
//	          sends ---- dirs[0] ---> receives
//	ends[0]                                       ends[1]
//	       receives <--- dirs[1] ---- sends
type duplex struct {
	ends [2]*conn     // by side: the dialer and the acceptor; 1-side is the other end
	dirs [2]direction // dirs[side] carries what ends[side] sends
}

// newDuplex connects the two Conns to each other.
func newDuplex(cfg *Config, dialer, acceptor *conn) *duplex {
	x := &duplex{ends: [2]*conn{dialer, acceptor}}
	for side, c := range x.ends {
		c.duplex = x
		c.side = side
		x.dirs[side].cfg = cfg
		x.dirs[side].ends = [2]*conn{opSend: c, opRecv: x.ends[1-side]}
	}
	return x
}

// direction returns the direction that carries requests of the given kind from ends[side].
func (x *duplex) direction(side int, kind opKind) *direction {
	if kind == opRecv {
		side = 1 - side
	}
	return &x.dirs[side]
}

// fail fails the duplex with localErr for ends[side] and remoteErr for its peer. It does not overwrite
// an earlier error.
func (x *duplex) fail(side int, localErr, remoteErr error) {
	var errBySide [2]error
	errBySide[side] = localErr
	errBySide[1-side] = remoteErr

	for sender := range x.dirs {
		receiver := 1 - sender
		x.dirs[sender].fail(errBySide[sender], errBySide[receiver])
	}
}

// failTruncated fails the rest of the duplex after deliver has broken one direction. The broken direction keeps
// its own errors. The other direction gets ErrTruncated at both ends, even if the cause was a memory fault.
func (x *duplex) failTruncated() {
	x.fail(0, transport.ErrTruncated, transport.ErrTruncated)
}

// progress delivers the messages that have arrived by now, in both directions.
func (x *duplex) progress(now time.Time) {
	for i := range x.dirs {
		broke := x.dirs[i].advance(now)
		if broke {
			x.failTruncated()
		}
	}
}

// nextArrival returns the earliest time at which progress can deliver a message.
func (x *duplex) nextArrival() (earliest time.Time, found bool) {
	for i := range x.dirs {
		arrival, ok := x.dirs[i].nextArrival()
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
func (x *duplex) alive() bool {
	return !x.dirs[0].failed() && !x.dirs[1].failed()
}
