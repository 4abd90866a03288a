// Package p2p runs the sends, receives and probes of a group.
//
// An [Engine] has transports of its own, so it shares no connection and no lock with collectives. Each
// pair of ranks has one connection, which opens when either of them first needs it (connect.go).
//
// # Protocols
//
// A connection carries packets (packet.go). Receives may take messages out of order, by tag, so a message that
// nobody wants yet must not block the connection. The receiver stores it instead. To limit how much data the
// receiver has to store, the sender chooses between two protocols:
//
//	eager                               rendezvous
//
//	sender          receiver            sender          receiver
//	  |--- message --->| deliver          |--- announce -->| store
//	  |                | or store         |                | ... until a receive matches
//	                                      |<---- clear ----|
//	                                      |----- data ---->| deliver
//
// Each sender has credit: a number of bytes that it may send ahead of the peer's receives. A message is eager
// if it is short enough and there is credit for it. It uses up that credit, which the receiver returns once a
// receive has matched the message. Any other message is announced, and its data follows when the receiver
// clears it, that is, reports that a receive has matched.
//
// The number of announcements is not limited. Unwanted messages could use up such a limit, and a later message
// would then hang although its receive is waiting.
//
// Between hosts, an announcement brings along as much data as an eager message could, so that the link is busy
// while the sender waits to be cleared. On a long link, which is one with a large bandwidth-delay product, the
// credit of a busy sender grows, and so does the length of its eager messages (credit.go). A fixed credit would
// not do, because in a large group each sender's share of the memory is too small to keep such a link busy. A
// send of 1 MiB may thus wait for its receive early in a job, but not later on. Ringo promises buffering only
// for short messages, because it would have to keep a copy of each message that must not wait.
//
// Messages of up to [MaxBuffered] bytes are inline: their data travels within their packet. If such a message
// cannot leave at once, the Engine copies it, so that its send completes all the same. If the credit is used
// up, inline messages wait for more instead of being announced, since a round trip for each would be slow. That
// could deadlock: the receiver may want only a later message, while earlier ones that it has stored hold all
// the credit. The receiver then reports that it is starved, and the sender announces its inline messages after
// all.
//
// Between the GPUs of a host, the receiver copies the data from the sender's GPU (reference.go).
//
// # Paths
//
// A message takes one of two paths, which its sender and its receiver choose independently.
//
//   - The direct path (direct.go) is for a blocking call with one eager message in host memory, while no goroutine is
//     polling. The caller writes or reads the peer's lane in shared memory itself.
//   - All other calls become transfers, which the poller advances.
//
// # Progress
//
// One goroutine at a time, the poller, drives the transports on behalf of all transfers. It is a caller that
// waits for its own transfer or, if there is none, a background goroutine that [progress.Set] starts. No
// goroutine polls all the time, because it would use CPU time even while the rank has nothing to do. Package
// progress has the rules. The poller reads from a peer only while it expects something from that peer
// (incoming.go). For a receive from any source, it reads from all peers in turn (turns.go).
//
// # Terms
//
//	transfer  the sends, receives or probe of one call, which complete together
//	op        one send, receive or probe of a transfer, or a stored message
//	listener  a receive or probe that has not matched a message yet
//	withdraw  to end a listener without a message, which does not abort the group
//	orphan    a listener whose source has left the group
//	stored    said of a message that has arrived before its receive
//	buffered  said of a send that has completed because the Engine has copied its data
//	charge    what a message costs in credit
//	request   a send or receive that is posted to a transport
//	step      one round of posting requests and polling for completions
//	packet    a header, and the data of a message of up to MaxBuffered bytes, or up to 16 KiB on the direct path
//	body      longer data, which follows its packet in requests that are called fragments
//	bundle    several packets in one request, as RDMA uses them
//	route     a transport, and what the peers on it share
//
// # Reading order
//
// op.go and packet.go define what the other files work on, and list.go and channel.go the queues that hold it.
// direct.go, engine.go, transfer.go and shutdown.go have the entry points, account.go records their waits, and
// overdue.go handles their deadlines. They use these components, from the top down:
//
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
