// Package steps runs a collective as a [program.Sequence]: the direct algorithms on host memory, which are the
// default within a host, and small calls between hosts. Each step is one of these, on one piece of one chunk:
//
//	send     these bytes to those peers                       send.go
//	copy     a peer's message, or own memory, to own memory   compute.go
//	reduce   messages and own memory into own memory          compute.go
//
// A message to a local peer travels on a queue in shared memory (package intranode), and any other in a buffer of
// the transport (network.go). Either way a step reads it where it has arrived, and a send does not wait for its
// receiver. Unlike the progress loop, a call therefore tracks no dependencies: its state is the next step and
// the piece.
//
// Steps never block, so the caller can advance several small calls at once; see [Engine.Start]. A short call that
// runs by itself takes a simpler loop that does block (short.go).
package steps
