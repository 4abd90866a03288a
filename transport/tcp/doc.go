// Package tcp implements a transport over TCP, for IPv4 and IPv6. It requires Linux, macOS or another
// Unix system.
//
// All groups in a process that use the same [Config] and credentials share one listening port. A rank
// advertises several addresses by default, and peers use the first one that works.
//
// A connection begins with one socket. It adds more, up to 16, if that makes large messages faster, as it does
// on networks that limit the rate of each TCP connection. Faster sockets get a larger share of each message.
//
// With a job token or certificates, both ends of a connection authenticate with TLS 1.3, and traffic between
// hosts is encrypted unless transport.Identity.Plaintext is set. Connections that fail to authenticate are
// rejected and logged, and can take only a bounded amount of memory. See docs/internals/wire.md for the
// protocol.
package tcp
