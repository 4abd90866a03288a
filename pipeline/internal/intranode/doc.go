// Package intranode connects the ranks of one host through their shared memory.
//
// Each rank writes its own control segment and reads those of its peers (segment.go). Messages travel on
// the queues in these segments (queues.go), in one of three ways that the sender chooses by itself:
//
//   - A short message lies in the entry that announces it.
//   - A longer one is staged in the sender's ring.
//   - A buffer that the receiver can read in place is lent to it (loans.go).
//
// [Node.Send], [Queue.Await] and [Node.AwaitLoans] block. The other methods for messages report that they cannot
// proceed, and each has a [Condition] to wait for (wait.go).
//
// The ranks number their operations together, and every message carries a digest of all of them so far. That
// reveals calls that do not match (calls.go).
//
// Package steps runs whole collectives on the queues. The progress loop instead locates the ranks' buffers with a
// [Flow], and passes its messages over a [RouteEnd], because they may be in GPU memory.
//
// After a failure, [Node.Revoke] ends the peers' access to the caller's buffers.
package intranode
