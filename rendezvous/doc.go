// Package rendezvous provides the key-value store through which the ranks of a job discover each
// other and report failures. It corresponds to the Store of PyTorch and Gloo.
//
// Most programs do not use this package directly: allreduce.Join opens the store that the launcher or
// RINGO_STORE names. A program that starts its own ranks can set allreduce.Config.Store instead, to the
// result of [NewMemory] for ranks within one process, or of [Dial] for a TCP store that it runs with
// [Serve]. Dial also takes the addresses of RINGO_STORE, so that the processes of several jobs can form a group in a
// standalone store; see docs/guides/weights.md.
//
// # Writing a store
//
// Implement [Store], and validate its arguments with [CheckKey], [CheckPrefix] and [CheckTxn]. Verify it
// with package rendezvoustest. [RegisterScheme] lets users select it with RINGO_STORE. Package
// rendezvous/etcd is a complete example.
//
// # Failure detection
//
// Each rank holds a lease, which its client renews in the background. If a TCP client loses its connection,
// it reconnects and resumes its leases and watches. A lease that is not revoked ends when it has not been
// renewed for its time to live (TTL). If the client runs on the server's host, its lease also ends as soon as
// its process exits.
//
// A process that is only delayed does not time out in these cases:
//
//   - Neither the client nor the server counts the time during which it was itself suspended.
//   - A process has so many runnable goroutines that it cannot renew or answer in time. It then still sends
//     signs of life, so a client keeps its leases and a server keeps its clients.
//   - On Linux, the client and the server are on the same host, and a debugger holds one of them.
//   - On Linux, they are on the same host with no proxy between them, and one of them is waiting for a CPU.
//
// # Security
//
// Unless it is set to be insecure, the TCP store uses mutually authenticated TLS 1.3. The server validates
// lengths before allocating and drops clients that violate the protocol.
package rendezvous
