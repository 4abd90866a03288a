// Package intranode connects the ranks of one host through their shared memory.
//
// Each rank has a control segment, which its peers can access too (segment.go). It holds the rank's ends of its lanes, and
// blocks for the pieces of long messages; see package lane. The messages of collectives travel on these lanes
// (lanes.go). The sender chooses by itself whether a message is inline, staged or lent (loans.go).
//
// [Node.Send], [Lane.Await] and [Node.AwaitLoans] block. The other methods for messages report that they cannot
// proceed, and each has a [Condition] to wait for (wait.go).
//
// The ranks number their operations in the same way. Every message carries a digest, which is a hash of all
// operations that its sender has entered so far. A receiver with another digest knows that the ranks have made
// different calls (calls.go).
//
// A short collective runs on the lanes as a [Script], and package steps runs the longer ones. The progress loop
// instead locates the ranks' buffers with a [Flow], and passes its messages over a [RouteEnd], because they may be in
// GPU memory.
//
// After a failure, [Node.Revoke] ends the peers' access to the caller's buffers.
package intranode
