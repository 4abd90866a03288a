// Package steps runs a collective as a [program.Sequence]: the direct algorithms on host memory, which are the
// default within a host, and small calls between hosts. Each step is one of these, on one piece of one chunk:
//
//	send     these bytes to those peers                       send.go
//	copy     a peer's message, or own memory, to own memory   compute.go
//	reduce   messages and own memory into own memory          compute.go
//
// A message to a local peer travels on a lane in shared memory (package intranode), and a message to another
// host in a buffer of the transport (network.go). In both cases, a step reads the message where it has arrived,
// and a send does not wait for its receiver. Unlike the progress loop, a call therefore tracks no dependencies.
// Its state is only the next step and the current piece.
//
// A piece is the same range of bytes of every chunk. A long call makes several passes over its steps, and moves
// on by one piece in each pass.
//
// Steps never block, so the caller can advance several small calls at once; see [Engine.Start]. Within a host,
// a short call skips the steps, and runs as an [intranode.Script].
//
// The progress loop could run all these calls, which would save this package. But small calls would be much slower,
// and large ones within a host somewhat slower.
package steps
