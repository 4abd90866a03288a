// Package intranode connects the ranks of one host through their shared memory.
//
// Each rank writes its own control segment and reads those of its peers (segment.go). The segment includes the
// rank's ring, which is a circular buffer for outgoing data. Messages travel on the queues in these segments
// (queues.go), in one of three ways, which the sender chooses by itself:
//
//   - A short message lies in the entry that announces it.
//   - A longer one is staged in the sender's ring.
//   - A buffer that the receiver can read in place is lent to it (loans.go).
//
// [Node.Send], [Queue.Await] and [Node.AwaitLoans] block. The other methods for messages report that they cannot
// proceed, and each has a [Condition] to wait for (wait.go).
//
// The ranks number their operations in the same way. Every message carries a digest, which is a hash of all
// operations that its sender has entered so far. A receiver with another digest knows that the ranks have made
// different calls (calls.go).
//
// Package steps runs whole collectives on the queues. The progress loop instead locates the ranks' buffers with a
// [Flow], and passes its messages over a [RouteEnd], because they may be in GPU memory.
//
// After a failure, [Node.Revoke] ends the peers' access to the caller's buffers.
package intranode
