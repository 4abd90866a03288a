// Package verbs implements a transport over RDMA, for InfiniBand and RoCE v2. The sender's NIC
// writes each payload directly into the receive buffer, bypassing both kernels. The transport
// requires Linux and cgo, and loads libibverbs at run time. See docs/guides/rdma.md for setup.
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
// # Rails
//
// The transport finds the compute fabric of a host, and divides its ports among the local ranks. If the
// ports of two ranks are in different subnets, one of the ranks connects through its host's port on the
// other's rail. Additional connections between two ranks use the rank's further ports round-robin.
//
// # Reading the code
//
// Start with conn.go, which has the states of a connection. handshake.go sets one up, transfer.go
// implements the credit protocol, and progress.go has the polling loop that drives both. gpudirect.go and
// loopback.go test the access of ports to GPUs. Package internal/net/topo finds and selects the ports.
package verbs
