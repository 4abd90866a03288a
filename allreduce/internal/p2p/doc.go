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
// Each eager message uses up some of the sender's credit, which the receiver returns once a receive has
// matched it. A message is eager if it is short enough and there is credit for it. Between hosts, an
// announcement brings along as much data as an eager message could, which hides the round trip. On a
// long link, the credit of a busy sender grows, and with it that length (credit.go).
//
// Messages of up to [MaxBuffered] bytes travel within their packet. One that cannot leave at once is
// copied, so that its send completes all the same. If the credit is used up, they wait for more, since a
// round trip for each would be slow. They are announced only if the receiver reports that it is starved:
// messages that it does not want hold the credit, and the one that it wants may be behind them.
//
// Between the GPUs of a host, the receiver copies the data from the sender's GPU (reference.go).
//
// # Progress
//
// One goroutine at a time, the poller, drives the transports on behalf of all transfers. It is a caller
// that waits for its own transfer or, if there is none, a background goroutine (poller.go), which
// [lifecycle.Progress] starts. It reads from a peer only while it expects something (incoming.go).
//
// # Terms
//
//	transfer  the sends, receives or probe of one call, which complete together
//	op        one of those, or a stored message
//	listener  an unmatched receive or probe
//	stored    a message that has arrived before its receive
//	buffered  a send that has completed with a copy of its data
//	charge    what a message costs in credit
//	step      one round of posting requests and polling for completions
//	packet    a header, and the inline data of a message of up to MaxBuffered bytes
//	body      longer data, which follows its packet in transport requests that are called fragments
//	bundle    several packets in one request, as RDMA uses them
//	route     a transport, and what the peers on it share
//
// # Reading order
//
// op.go and packet.go define what the other files work on, and list.go and channel.go the queues that hold it.
// engine.go, transfer.go and shutdown.go have the entry points, account.go records their waits, and overdue.go
// handles their deadlines. They use these components, from the top down:
//
//	fastPath    transfers an eager message without the queues and the poller (immediate.go)
//	poller      decides which goroutine makes progress, and how it waits
//	dispatcher  runs the protocols, one step at a time
//	connector   dials and accepts
//	farewells   lets Shutdown wait for the ends of the connections
//	departures  ends the ops that need a rank that has left
//	peerTable   lists the peers that have work
//	peer        knows whether packets are due, posts them, and validates those that arrive
//	opTable     gives a buffer back to its caller once nothing uses it
//	matcher     finds the receive for a message, and the message for a receive
//	credit      limits the data that a peer can make this rank store
//	ending      knows how far one connection has ended
//	peerAccess  moves data between the GPUs of a host
//	copier      copies to and from GPUs
package p2p
