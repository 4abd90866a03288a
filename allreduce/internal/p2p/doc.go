// Package p2p runs the sends, receives and probes of a group.
//
// An [Engine] has transports of its own, so it shares no connection and no lock with collectives. Each
// pair of ranks has one connection, which opens when either of them first needs it (connect.go).
//
// # Protocols
//
// A connection carries packets (packet.go). Receives may take messages out of order, by tag, so a
// message that nobody wants yet must not block the connection. The receiver stores it instead, and the
// sender limits how much data that can be:
//
//	eager                               rendezvous
//
//	sender          receiver            sender          receiver
//	  |--- message --->| deliver          |--- announce -->| store
//	  |                | or store         |                | ... until a receive matches
//	                                      |<---- clear ----|
//	                                      |----- data ---->| deliver
//
// The sender charges each eager message to a window, and the receiver returns that credit once a
// receive has matched it. A message is eager if it is short enough and the window has room. Between
// hosts, an announcement brings along as much data as an eager message could, which hides the round
// trip. On a long link, the window of a busy sender grows, and with it that length (window.go).
//
// Messages of up to [MaxBuffered] bytes travel within their packet. One that cannot leave at once is
// copied, so that its send completes all the same. If the window is full, they wait for credit, since a
// round trip for each would be slow. They are announced only if the receiver reports that it is starved:
// the window is full of messages that it does not want, and the one that it wants may be behind them.
//
// Between the GPUs of a host, the receiver copies the data from the sender's GPU (reference.go).
//
// # Progress
//
// One goroutine at a time, the poller, drives the transports on behalf of all transfers. It is a caller
// that waits for its own transfer or, if there is none, a background goroutine (poller.go). It reads
// from a peer only while it expects something, because every connection that is read slows down a poll.
//
// # Reading order
//
// engine.go, transfer.go and shutdown.go have the entry points. They use these components, from the top down:
//
//	fastPath    transfers an eager message of an idle Engine without a poller (immediate.go)
//	poller      decides which goroutine makes progress, and how it waits
//	dispatcher  runs the protocols, one step at a time
//	connector   dials and accepts
//	departures  ends the connections, and the ops that need a rank that has left
//	peerTable   lists the peers that have work
//	peer        knows whether packets are due, posts them, and validates those that arrive
//	opTable     gives a buffer back to its caller once nothing uses it
//	matcher     finds the receive for a message, and the message for a receive
//	window      counts the credit of one connection, and sizes it
//	peerAccess  moves data between the GPUs of a host
//	copier      copies to and from GPUs
package p2p
