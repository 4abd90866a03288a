// Package rendezvous provides the key-value store through which the ranks of a job discover each
// other and report failures. It corresponds to the Store of PyTorch and Gloo.
//
// Most programs do not use this package directly: allreduce.Join calls [FromEnv] to read the rank
// and the store address from the launcher's environment, and [Open] to connect.
//
// [Store] has two implementations. [Memory] is for ranks within one process. [Serve] and [Dial]
// provide a TCP store, which detects failed clients with heartbeats. Ranks locate it by a known
// address (tcp://HOST:PORT) or through an address file in a shared directory (file:///DIR). Package
// rendezvoustest verifies custom implementations.
//
// # Security
//
// The TCP server authenticates each client with the job token before reading any request. It
// validates lengths before allocating and drops clients that violate the protocol. Traffic is not
// encrypted.
package rendezvous
