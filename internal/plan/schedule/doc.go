// Package schedule describes collective algorithms as data: the sends, receives and reductions of
// every rank. [Lookup] finds an algorithm by name and returns a [Schedule], which generates the
// steps of any one rank. A [Plan] holds the steps of all ranks and can be printed, or checked by
// package verify.
//
// # Algorithms
//
// An algorithm is a function that returns the steps of rank r of n. Step{Send, q, c, c + 1} sends
// chunk c to rank q, and a peer of -1 means that the step has none. algorithms.go lists all
// algorithms, and ring.go is the one to read first. docs/internals/algorithms.md compares their costs.
//
// # Order of execution
//
// A plan divides the buffer into chunks 0 to Chunks-1. Steps are listed in program order but may
// run out of order. A step waits only for earlier steps that it conflicts with and for earlier
// messages with the same peer and direction. All such executions give bit-identical results.
//
// # Accumulators
//
// A step may reduce into a chunk's accumulator instead of the chunk itself, which lets a rank's own
// input take any position in the reduction order.
//
// The package does no I/O and depends only on the standard library.
package schedule
