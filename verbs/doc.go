// Package verbs implements a transport over RDMA, for InfiniBand and RoCE v2. The sender's NIC
// writes each payload directly into the receive buffer, bypassing both kernels. The transport
// requires Linux and cgo, and loads libibverbs at run time. See docs/guides/rdma.md for setup.
//
// Package allreduce includes this transport and tries it by default. A build tag or a blank import would be
// easy to forget, and the only symptom would be a slow job.
//
// # Data transfer
//
// Each connection is a reliable connected (RC) queue pair, or QP. A message takes three steps:
//
//   - The receiver posts a receive. This sends the peer a credit: a 32-byte message with the buffer's
//     address, length and remote key.
//   - Once the sender has a credit, it transfers the payload into that buffer with an RDMA write.
//   - The sender then sends a 32-byte notification with the length, Seq and Tag, which completes the receive.
//
// RC queue pairs preserve order even if the network does not, so the payload is in place when the
// notification arrives. A payload that is longer than the buffer in its credit is not written, and both sides
// get [transport.ErrTruncated].
//
// Credits and notifications arrive in small buffers that belong to the transport. Each end keeps enough of
// these posted for all that the peer can have in flight, so a NIC never has to wait for the peer's process.
//
// # Connections
//
// Each queue pair is set up and monitored over a control connection from Config.Control, usually
// TCP. The control connection authenticates the peer, detects a process exit immediately, and
// distinguishes a graceful close from a crash.
//
// # Rails
//
// A host may have RDMA ports on several networks, such as one for storage. The compute fabric is the network
// for traffic between ranks, and each of the host's ports on it is a rail. The transport finds the rails and
// divides them among the ranks of the host. The rails that a rank gets are its own rails.
//
// Ports in different subnets are assumed not to reach each other. If the own rails of two ranks are in
// different subnets, one rank therefore connects through another port of its host, which is on the peer's
// rail. If a rank has several own rails, further connections to the same peer take them in turn.
//
// Any two ranks can thus connect, and a plan need not know which ports reach each other. Forwarding through
// the local rank that owns the peer's rail, like NCCL's PXN, would work only while that rank is in a call.
// Send and Recv involve only two ranks, so they cannot rely on a third.
//
// A connection never moves to another port, which would need a protocol for repeating the lost messages. If a
// port fails, the collective fails, and Shrink divides the remaining ports among the ranks.
//
// # Reading the code
//
// Start with conn.go, which has the states of a connection. handshake.go sets one up, transfer.go implements
// the credit protocol, and progress.go has the polling loop that drives both. gpudirect.go and loopback.go
// test the access of ports to GPUs. Package internal/net/topo finds and selects the ports.
//
// The comments use the abbreviations of libibverbs. A work request (WR) is posted to a QP. When it ends, the
// NIC puts a work completion (WC) into a completion queue (CQ), but after a success only if the WR was
// signaled. A memory region (MR) is memory that is registered with one NIC. The transport's owner is the
// goroutine that calls Poll and Wait.
package verbs
