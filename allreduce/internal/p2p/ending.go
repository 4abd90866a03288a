package p2p

// A connection ends with a packet that has flagEnd in each direction:
//
//	rank in Shutdown                              peer
//	  |-- flagClosing, with the final credit ------>|  its later sends to the rank fail
//	  |-- the remaining buffered messages --------->|  stores them
//	  |-- flagEnd --------------------------------->|  its receives fail once those are taken
//	  |<-------------------------------- flagEnd ---|
//
// Suppose that rank 0 is in Shutdown, and rank 1 stays in the group. Rank 1 answers rank 0's flagEnd with its
// own, which tells rank 0 that all its messages are in rank 1's memory. Rank 1's program need not make any call
// for that: rank 0 sends a signal on the control channel, and rank 1 answers in the background.
//
// If rank 1 is in Shutdown too, it sends its flagEnd without waiting for rank 0's messages, since it will not
// receive them anyway. That flagEnd then confirms nothing. Instead, each rank checks whether the peer's final
// credit has returned the charges of all its messages, which shows that they were received.

// An ending records how far a connection has ended. It has a state for the packets of each side. The zero value is an
// open connection. No state is ever entered twice, and an event that does not apply has no effect.
//
// This rank:
//
//	          beginClosing              sent(flagClosing)
//	ownOpen --------------> ownClosing -------------------> ownAnnounced
//	   |                        |                                |
//	   +------------------------+---------- sent(flagEnd) -------+-----> ownEnded
//
//	any of these -- connectionBroke --> ownBroken
//
// The peer:
//
//	           signaled                  received(flagClosing)                received(flagEnd)
//	peerOpen -----------> peerSignaled ------------------------> peerClosing -------------------> peerClosed
//	   |  |                   |                                       ^
//	   |  +-------------------|---------- received(flagClosing) ------+
//	   +----------------------+---------- received(flagEnd) ---> peerAnswered
//
//	any of these -- peerLeft --> peerClosed
type ending struct {
	own  ownState
	peer peerState

	// absence says why the peer has left without a packet. It is nil if its packets have ended the connection.
	absence error
}

// An ownState is the state of this rank's side of a connection. The constants are in the order of their occurrence.
type ownState uint8

const (
	ownOpen      ownState = iota
	ownClosing            // this rank receives no more messages, and has yet to say so
	ownAnnounced          // it has said so, and may still send
	ownEnded              // it has posted its last packet
	ownBroken             // the connection has failed, and nothing more is posted
)

// A peerState is what this rank knows about the other side.
type peerState uint8

const (
	peerOpen     peerState = iota
	peerSignaled           // it has announced its Close on the control channel, but not yet in a packet
	peerClosing            // it receives no more messages, but may still send
	peerClosed             // it neither receives nor sends
	peerAnswered           // it stays in the group, and has answered this rank's last packet with its own
)

// Events.

// beginClosing records that this rank receives no more messages.
func (e *ending) beginClosing() { e.own = max(e.own, ownClosing) }

// sent records that this rank has posted a packet with the given flags.
func (e *ending) sent(flags packetFlags) {
	switch {
	case flags&flagEnd != 0:
		e.own = max(e.own, ownEnded)
	case flags&flagClosing != 0:
		e.own = max(e.own, ownAnnounced)
	}
}

// connectionBroke records that the connection has failed.
func (e *ending) connectionBroke() { e.own = ownBroken }

// signaled records that the peer has reported on the control channel that it is closing.
func (e *ending) signaled() {
	if e.peer == peerOpen {
		e.peer = peerSignaled
	}
}

// received records that a packet with the given flags has arrived.
func (e *ending) received(flags packetFlags) {
	if flags&flagClosing != 0 && e.peerStillSends() {
		e.peer = peerClosing
	}

	switch {
	case flags&flagEnd == 0:
	case e.peer == peerClosing:
		e.peer = peerClosed
	case e.peerStillSends():
		e.peer = peerAnswered
	}
}

// peerLeft records that the peer has left the group before any packet of it arrived, and why this rank thinks so.
func (e *ending) peerLeft(absence error) {
	if e.peerStillReceives() { // the first explanation stays
		e.absence = absence
	}
	e.own = ownBroken
	e.peer = peerClosed
}

// Questions about the peer.

// peerStillReceives reports whether a new message could still find a receive.
func (e *ending) peerStillReceives() bool { return e.peer != peerClosing && e.peer != peerClosed }

// peerStillSends reports whether another packet may arrive.
func (e *ending) peerStillSends() bool { return e.peer != peerClosed && e.peer != peerAnswered }

// peerHasAllMessages reports whether the peer has confirmed that all messages to it are in its memory. The last packet of
// a closing peer does not, because it has not waited for them.
func (e *ending) peerHasAllMessages() bool { return e.peer == peerAnswered }

// awaitsPeersEnd reports whether this rank has to read on until the peer's last packet.
func (e *ending) awaitsPeersEnd() bool {
	hasBegun := e.own != ownOpen || e.peer != peerOpen
	return hasBegun && e.peerStillSends()
}

// Questions about this rank.

// isClosing reports whether this rank's packets carry flagClosing.
func (e *ending) isClosing() bool { return e.own == ownClosing || e.own == ownAnnounced }

// owesAnnouncement reports whether the peer has yet to be sent flagClosing.
func (e *ending) owesAnnouncement() bool { return e.own == ownClosing }

// owesEnd reports whether this rank must send flagEnd once it has nothing else to send.
func (e *ending) owesEnd() bool { return e.isClosing() || (e.own == ownOpen && !e.peerStillSends()) }

// isBroken reports whether the connection has failed.
func (e *ending) isBroken() bool { return e.own == ownBroken }

// hasEnded reports whether this rank sends no more packets.
func (e *ending) hasEnded() bool { return e.own >= ownEnded }

// isComplete reports whether neither side sends another packet.
func (e *ending) isComplete() bool { return e.hasEnded() && !e.peerStillSends() }

// isOpen reports whether neither side has begun to end the connection.
func (e *ending) isOpen() bool { return e.own == ownOpen && e.peer == peerOpen }
