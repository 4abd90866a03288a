// Package rdzv implements the built-in rendezvous stores, and opens the store of a job. Package
// rendezvous is its public API, and describes failure detection and security.
//
// [Memory] is a [Store] for ranks within one process. [Serve] and [Dial] provide a TCP store, which
// is either embedded in a rank or standalone. [Open] takes a launcher's settings, and serves or dials
// as they require. With a [State], a standalone store survives a restart. An embedded one moves to
// another rank when its own closes; see [Handle.CloseContext].
package rdzv

// Both stores keep their data in a table (table.go), which also serves watches (watch.go) and times
// leases (lease.go). A call reaches the table on one of two paths:
//
//	MemoryClient ----------------------------------------> table
//	client --> conn --> frames over TCP --> session -----> table
//
// A client (client.go) outlives its connections, and has one clientConn (clientconn.go) for each. Likewise, a
// Server (server.go) has one session (session.go) for each connection. open.go decides whether a
// rank serves or dials, and docs/internals/wire.md specifies the protocol. A table with a State (state.go) also
// passes its changes to a journal (journal.go). handover.go and successor.go move an embedded store.
//
// A goroutine that holds the lock on the left may acquire the one on the right, never the reverse:
//
//	Server.mu   -> table.mu
//	session.mu  -> table.mu
//	table.mu    -> MemoryClient.mu
//	client.mu   -> clientConn.mu
