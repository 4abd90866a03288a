// Package rendezvous provides the key-value store through which the ranks of a job discover each
// other and report failures. It corresponds to the Store of PyTorch and Gloo.
//
// Most programs do not use this package directly: allreduce.Join calls [FromEnv] to read the rank
// and the store address from the launcher's environment, and [Open] to connect.
//
// [Memory] is a [Store] for ranks within one process. [Serve] and [Dial] provide a TCP store, which
// is either embedded in a rank or standalone. Ranks locate an embedded store by its address
// (tcp://HOST:PORT) or through a file in a shared directory (file:///DIR), and a standalone one with
// ringo://HOST:PORT. [RegisterScheme] adds others, such as etcd, and package rendezvoustest verifies
// them. With a [State], a standalone store survives a restart. An embedded one moves to another rank when its
// own closes; see [Handle.CloseContext].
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

// Both stores keep their data in a table (table.go), which also serves watches (watch.go) and times
// leases (lease.go). A call reaches the table on one of two paths:
//
//	MemoryClient ----------------------------------------> table
//	client --> link --> frames over TCP --> session -----> table
//
// A client (client.go) outlives its connections, and has one link (link.go) for each. Likewise, a
// Server (server.go) has one session (session.go) for each connection. open.go decides whether a
// rank serves or dials, and docs/internals/wire.md specifies the protocol. A table with a State (state.go) also
// passes its changes to a journal (journal.go). handover.go and successor.go move an embedded store.
//
// A goroutine that holds the lock on the left may acquire the one on the right, never the reverse:
//
//	Server.mu   -> table.mu
//	session.mu  -> table.mu
//	table.mu    -> MemoryClient.mu
//	client.mu   -> link.mu
