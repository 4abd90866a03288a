// Package allreduce provides collective communication between the processes of a job, in the style of
// MPI and NCCL.
//
// Each process, or rank, calls [Join] to obtain a [Group]. All ranks then call the same collectives
// in the same order:
//
//	g, err := allreduce.Join(ctx, allreduce.Config{})
//	if err != nil {
//		return err
//	}
//	err = allreduce.AllReduce(ctx, g, gradients, reduce.Avg)
//	return errors.Join(err, g.Close())
//
// Ranks on the same host communicate through shared memory. Between hosts, they use RDMA if it is available and
// TCP otherwise. The ranks find each other through the rendezvous store, a key-value service that by default
// runs inside one of the ranks, usually rank 0, and is then called the embedded store.
//
// [Group.Split] and [Group.Sub] create subgroups. [NewMesh] arranges the ranks in a grid with subgroups along
// each axis, and puts ranks that are close to each other in the same subgroup.
//
// # Requests
//
// Functions such as [AllReduce], [Broadcast] and [Send] block until the operation has completed on the
// calling rank. Each has a constructor, such as [AllReduceRequest], for the other ways to run it:
//
//	err := g.Do(ctx, request)          // blocking
//	work, err := g.Start(ctx, request) // asynchronous; then work.Wait
//	p, err := g.Prepare(request)       // persistent; then p.Run or p.Start, repeatedly
//
// The collectives of a group take effect in call order. Sends and receives are not ordered with respect to
// collectives. To send the result of a started collective, first wait for the collective to complete.
//
// As in MPI, a collective of any size may block until all ranks have called it, even on a rank that only sends,
// such as the root of a Broadcast. It may also return earlier, and the behavior can change from call to call,
// so a program must rely on neither.
//
// # Messages
//
// [Send] and [Recv] transfer a message whose length both ranks know. [RecvUpTo] and [RecvNew] receive one
// of unknown length, from one rank or [AnySource], and select it by the tag of [SendTagged].
// [Group.Probe] describes a message without receiving it. examples/workerpool is a complete program.
//
// # Element types
//
// The built-in operators accept the types in [reduce.Number], including named types such as
// "type Weight float32". Operations that only move data accept any fixed-size type without pointers,
// and so do operators created with [reduce.Func], for elements of up to 16 KiB. Other types result in
// [ErrInvalid]. All hosts must have the same byte order.
//
// # Go values and unknown lengths
//
// [BroadcastValue], [GatherValue], [AllGatherValue], [SendValue] and [RecvValue] copy a Go value, such as a
// struct with strings, slices and maps. It arrives whole, or the error names the field that is in the way.
// [Exchange] sends each rank a slice whose length only the sender knows, and needs [encoding/gob] only if the
// elements contain pointers. These calls allocate their results, and have no constructor for a [Request]. If one
// rank cannot encode its value, the ranks that wait for it get the error too, and the group remains usable.
//
// # Buffers
//
// Any slice works as a buffer; memory from [Alloc] is faster. The caller must not modify src or access
// dst while an operation runs. src is modified only if the operation is in place. After an error the
// contents of dst are undefined, and both buffers may be reused.
//
// Once an operation has completed, or a [Persistent] or [Registration] has been closed, the group does not keep
// its buffers from being garbage collected. There is one exception. If a collective is repeated on the same
// buffers, and each has at most 256 KiB, the group may keep references to them in order to speed up the next
// call. If such a buffer is part of a larger array, the whole array stays in memory until later collectives on
// other buffers replace the references.
//
// # Reproducibility
//
// The result of a reduction is bit-identical on all ranks. It is also the same from run to run, given
// the same library version, world size, configuration and placement. Placement means the ranks' hosts,
// racks and NICs, the available transports, and the number of online CPUs of each host, since these
// determine the algorithm. Timing, CPU binding, the kind of memory and the CPU's instruction set never
// matter, except for NaN payloads. float16 and bfloat16 are accumulated in float32 and rounded once.
//
// [RankOrder] gives the stronger guarantee that the result equals that of a serial loop over the
// ranks. Non-commutative operators always use rank order.
//
// # Errors
//
// Invalid arguments result in [ErrInvalid] and leave the group usable. Any failure during an
// operation, including a canceled context, aborts the group, and all ranks return a [*RankError] with
// the same cause. [Group.Recover] creates a group to continue with, [Group.Grow] adds ranks to it, and
// [Group.Agree] lets the survivors decide where to resume; see docs/guides/fault-tolerance.md.
//
// # Contexts
//
// If the context of a collective or a send ends before the call completes, the group is aborted on all ranks. A
// server must therefore never pass the context of a client's request: one client that disconnects would stop
// the service. Detach such a context with [context.WithoutCancel]. To stop the work early, let the ranks agree
// on that; see docs/guides/serving.md.
//
// A deadline has the same effect on one call as Config.OpTimeout has on every call. When it expires, the ranks
// get an [ErrTimeout] whose [*RankError] names the straggler, the rank that is holding up the call. Suppose
// that rank 0 waits in a Barrier for rank 1, which waits in a Recv for rank 2, which is in an endless loop. The
// straggler is then rank 2, at the end of the chain of waits. Ringo follows such chains through all groups that
// derive from the same [Join]. A rank that has made a call, or returned from one, in the second half of the
// delay may just be between two calls, and is not named. The error then names rank -1. It also does so if the
// waits form a cycle, or if Ringo cannot tell which rank is late; see docs/reference/failures.md.
//
// To find the straggler, a rank asks the others through the store. The call therefore returns one round trip
// after its deadline, or up to 2 seconds after it if a rank or the store does not respond. Split, Sub and Close
// can take a few more seconds in that case.
//
// If the context is canceled, or its deadline had already expired when the call was made, no other rank is at
// fault. The error then names the calling rank and does not match ErrTimeout. Whichever way the context ends,
// the error on the calling rank also wraps the context's error. If a peer is frozen, a canceled call can take
// about half a second to return, because it first ends that peer's access to its buffers.
//
// A receive or probe that has not matched a message does not abort the group, but returns [ErrWithdrawn]. A
// receive that has matched ignores its context; see [Recv]. To wait for work without warnings or a timeout,
// use [Idle].
//
// # Mismatched calls
//
// Ranks compare the collective, count, element type, operator and root of every call before they use
// each other's data, and return [ErrMismatch] if these differ. A rank that receives nothing from the
// peer that disagrees, such as the root of a Broadcast, may get the error from a later call instead.
// [Group.Close] compares the number of collectives and a digest of all of them, so a mismatch in the last
// calls is reported on at least one rank. Check its error. If no earlier call has returned the mismatch, Close
// also logs it as a warning. [Group.Recover], [Group.Shrink] and [Group.Grow] compare the collectives of the group
// that they replace.
//
// A message of the wrong type or length fails its receive. One that is never received makes the Close of
// the sender or the receiver return [ErrMismatch], and a receive from a rank that has closed returns
// [ErrPeerLeft]. Ranks that wait for each other in calls of different kinds, such as Barrier and Recv, or
// in different groups, only log a warning until Config.OpTimeout expires. docs/reference/failures.md has
// the complete list.
package allreduce
