// Package rendezvous provides the key-value store through which the ranks of a job discover each
// other and report failures. It corresponds to the Store of PyTorch and Gloo.
//
// Most programs do not use this package directly: allreduce.Join opens the store that the launcher or
// RINGO_STORE names. A program that starts its own ranks can set allreduce.Config.Store instead, to the
// result of [NewMemory] for ranks within one process, or of [Dial] for a TCP store that it runs with
// [Serve].
//
// # Writing a store
//
// Implement [Store], and validate its arguments with [CheckKey], [CheckPrefix] and [CheckTxn]. Verify it
// with package rendezvoustest. [RegisterScheme] lets users select it with RINGO_STORE. Package
// rendezvous/etcd is a complete example.
//
// # Failure detection
//
// A TCP client reconnects and resumes its leases and watches. A lease that is not revoked ends when
// it goes unrenewed for its TTL, or at once if its process is gone from the server's host. Neither
// side counts time during which it was itself suspended. A process whose goroutines wait long for
// their turn keeps its leases and its clients, on any host. On Linux, a directly connected process on the
// same host does not time out while it waits for a CPU either, nor does any process on that host while a
// debugger holds it.
//
// # Security
//
// Unless it is set to be insecure, the TCP store uses mutually authenticated TLS 1.3. The server validates
// lengths before allocating and drops clients that violate the protocol.
package rendezvous
