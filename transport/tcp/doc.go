// Package tcp implements a transport over TCP, for IPv4 and IPv6.
//
// All groups in a process that use the same [Config] and job token share one listening port. A rank
// advertises several addresses by default, and peers use the first one that works.
//
// Both ends of a connection authenticate with the job token before they exchange data. Other
// connections are rejected and logged, and use a bounded amount of memory. Traffic is not
// encrypted. See docs/WIRE.md for the protocol.
package tcp
