package allreduce

import (
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/transport"
)

// Errors returned by this package wrap these values. Test for them with [errors.Is].
var (
	// ErrAborted means that an error on this or another rank has made the group unusable. The
	// returned error includes the cause.
	ErrAborted = errs.ErrAborted
	// ErrMismatch means that the ranks' calls differ in the collective, count, element type,
	// operator or root, or were made in a different order.
	ErrMismatch = errs.ErrMismatch
	// ErrTimeout means that Config.OpTimeout, Config.JoinTimeout or the deadline of an operation expired, or that
	// a [Batch] of receives got only some of its messages in time.
	ErrTimeout = errs.ErrTimeout
	// ErrPeerLost means that a rank's process exited or its host became unreachable.
	ErrPeerLost = transport.ErrPeerLost
	// ErrPeerLeft means that an operation needs a rank that has closed the group. For a receive from [AnySource],
	// it means that all other ranks have closed the group. After a receive or a probe, the group remains usable.
	// Any other operation that fails this way aborts the group.
	ErrPeerLeft = errs.ErrPeerLeft
	// ErrEvicted means that the other ranks have formed a new group without this one. This process must stop
	// acting for the job, for example by writing checkpoints. To take part again, it must call Join.
	ErrEvicted = membership.ErrEvicted
	// ErrTooFewRanks means that fewer than Config.MinSize ranks remain, and that no replacement has
	// arrived within Config.JoinTimeout.
	ErrTooFewRanks = membership.ErrTooFewRanks
	// ErrFinished means that Join was called by a spare or a replacement whose job has finished. It is
	// no failure, so the program should exit with status 0.
	ErrFinished = membership.ErrFinished
	// ErrStoreLost means that Shrink, Grow, Agree, Split or Sub failed because the rendezvous store is
	// gone, as happens to the embedded store when its rank exits without Close.
	ErrStoreLost = membership.ErrStoreLost
	// ErrClosed means that this rank has closed the group, or that another rank called Close while one of its
	// operations was still pending.
	ErrClosed = errs.ErrClosed
	// ErrWithdrawn means that a receive or probe ended before it matched a message, through its context,
	// [Work.Cancel] or Close. The group remains usable.
	ErrWithdrawn = errs.ErrWithdrawn
	// ErrInvalid means that an argument or the Config is invalid. The group remains usable.
	ErrInvalid = errs.ErrInvalid
	// ErrConfigMismatch means that the ranks joined with incompatible versions or settings.
	ErrConfigMismatch = errs.ErrConfigMismatch
	// ErrNotSupported means that the requested algorithm, transport or feature is unavailable.
	ErrNotSupported = transport.ErrNotSupported
)

// A RankError describes the failure that aborted a group. All ranks return the first failure that any of
// them published. [Group.Split] also returns one for a subgroup that could not connect. Its fields are:
//
//	Rank       int    // the rank in the group that is responsible, or -1 if the group has no such rank
//	LaunchRank int    // the launch rank of the responsible process, or -1; see [Member]
//	Host       string // its host name and process ID
//	Group      string // the name of the group, if it is a subgroup or Rank differs from LaunchRank
//	Op         string // the operation, such as "allreduce", or "" if none was running
//	Seq        uint64 // number of the collective or message, starting at 1, or 0 if unknown
//	Stage      string // what the reporting rank was doing
//	Err        error  // the underlying error
//
// Op and Seq describe the call that was running on the reporting rank. That call need not be the cause, and may
// have succeeded on other ranks. For example, a rank that waits for its started call #2 can find that a peer's call #11
// differs from its own. Seq is then 2, and Err describes both calls #11.
//
// A launch rank is the rank with which a process called Join. It identifies the process in all groups, whereas
// its Rank differs in subgroups and after Shrink. Pass Rank to the methods of the group, such as Shrink. The
// text of the error shows launch ranks: `rank 3 (node1, pid 12, rank 1 of "tensor")` is the process with launch
// rank 3, which has rank 1 in the subgroup "tensor".
//
// After an [ErrTimeout] in a subgroup, the straggler may be a process that is not in that subgroup, but for which one
// of its members is waiting. Rank is then -1, and LaunchRank and Host identify the straggler.
type RankError = errs.RankError
