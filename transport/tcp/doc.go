// Package tcp implements a transport over TCP, for IPv4 and IPv6. It requires Linux, macOS or another
// Unix system.
//
// All groups in a process that use the same [Config] and credentials share one listening port. A rank
// advertises several addresses by default, and peers use the first one that works.
//
// A connection begins with one socket. It opens up to 16 while they make large messages faster, as on networks that
// limit each TCP connection, and gives each as much as it carries; see docs/adr/tcp.md.
//
// With a job token or certificates, both ends of a connection authenticate with TLS 1.3. Other
// connections are rejected and logged, and use a bounded amount of memory. Traffic between hosts is then
// encrypted, unless transport.Identity.Plaintext is set. See docs/internals/wire.md for the protocol.
package tcp
