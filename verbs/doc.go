// Package verbs implements a transport over RDMA, for InfiniBand and RoCE v2. The sender's NIC
// writes each payload directly into the receive buffer, bypassing both kernels. The transport
// requires Linux and cgo, and loads libibverbs at run time. See docs/RDMA.md for setup.
//
// # Data transfer
//
// Each connection is a reliable connected (RC) queue pair. Posting a receive sends the peer a
// credit: a 32-byte message with the buffer's address, length and remote key. A send waits for a
// credit, transfers the payload with an RDMA write, and then sends a 32-byte notification with the
// length, Seq and Tag. RC queue pairs preserve order even if the network does not, so the payload
// is in place when the notification arrives. A payload that exceeds its credit is not written, and
// both sides get [transport.ErrTruncated].
//
// Enough receive buffers are always posted for all credits and notifications that can be in flight.
//
// # Connections
//
// Each queue pair is set up and monitored over a control connection from Config.Control, usually
// TCP. The control connection authenticates the peer, detects a process exit immediately, and
// distinguishes a graceful close from a crash.
//
// If several ports are in use, the lanes between two ranks are assigned to them round-robin.
// # A message
//
// Two ranks are connected by a reliable queue pair. Whoever posts a receive sends the
// other a credit, a short message of 32 bytes: where the bytes go, how many there is
// room for, and the key to that memory. Whoever posts a send waits for the credit,
// writes the payload there, and follows it with a short message that says that it is
// there, how long it is, and its Seq and Tag (message.go). Pairs deliver in order, also
// over networks that do not, so the payload has arrived when that message has. A send
// that is longer than its credit is not sent at all; both sides learn of it.
//
// There is always a place for every short message that can be on its way: as many
// credits as a connection holds receives, and as many payloads.
//
// # Connections
//
// A connection is set up, and watched, over one of another transport, Config.Control:
// TCP, as a rule. It has proved the job's token, it says in an instant that a process
// has died, and its goodbye tells a closed connection from a lost one.
//
// Several lanes between two ranks are spread over the devices in use, one after the
// other.
package verbs
