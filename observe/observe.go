// Package observe describes what a rank does as a stream of events.
//
// Set allreduce.Config.Observer to receive the events of a group and of the groups derived from it. A [Trace]
// keeps them in memory as [Record] values. The flight recorder, a short history that every group keeps even
// without an observer, produces the same type. [WritePerfetto] draws the records of all ranks on one clock.
//
// The flight recorder is always on, so that a job can be diagnosed without restarting it with other settings.
// An observer never changes how data is moved, so a trace shows the same algorithms and data paths that an
// untraced job runs.
//
// An [Operation] is one call, such as an AllReduce. A collective moves its data in small parts, called
// sub-chunks, and a [Span] is the time that one of them spends in one [Stage], such as being sent or reduced.
package observe

import (
	"context"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// An Observer receives events. It must be safe for concurrent use. Data takes the same path with and
// without one.
type Observer interface {
	// Observe is called synchronously, so it delays the operation. It must not call the group or free
	// a buffer. ctx is the context of the operation, if there is one. A panic does not affect the operation;
	// the first one in each group is logged as an error.
	Observe(ctx context.Context, e Event)
	// WantsSpans reports whether to deliver SpanEnded events. Its result must not change. Spans cost
	// two clock readings each.
	WantsSpans() bool
}

// Kind is the type of an [Event].
type Kind uint8

// The kinds of events. A group's first event is GroupOpened and its last is GroupClosed. The events of its
// collectives do not overlap: one collective ends before the next starts. The events of sends and receives
// can come at any time, and so can ControlStarted and ControlEnded; see [Operation.Control]. Calls with
// invalid arguments have no events.
//
// The spans of a collective arrive before its OperationEnded, but not always after its OperationStarted.
// Suppose that a program starts collectives 7 and 8 without waiting. Collective 8 can then move data while 7
// is still running. Its spans arrive before its own OperationStarted, and with the context of collective 7.
// Use Span.Seq to tell which collective a span belongs to.
const (
	GroupOpened Kind = iota
	OperationStarted
	SpanEnded
	OperationEnded
	GroupAborted
	GroupClosed
	ControlStarted
	ControlEnded
)

// An Event is one element of the stream.
type Event struct {
	Kind Kind
	// Group is the same immutable value in all events of one rank's group.
	Group     *Group
	Operation Operation // for OperationStarted, OperationEnded, ControlStarted and ControlEnded
	Span      Span      // for SpanEnded
	Err       error     // for GroupAborted and the end of a failed operation; nil if Operation.Withdrawn is set
	// Accountant is set for GroupOpened. It is the same for all groups that derive from one call of Join.
	Accountant Accountant
}

// A Group identifies one rank of one generation of a group.
type Group struct {
	// ID is the same on all ranks, and differs between groups and between generations.
	ID  string `json:"id"`
	Job string `json:"job,omitempty"`
	// Name is the result of allreduce.Group.Name, such as "world", "world/1.0" or "tensor".
	Name       string `json:"name"`
	Subgroup   bool   `json:"subgroup,omitempty"` // the group derives from Split or Sub
	Generation int    `json:"generation"`
	Rank       int    `json:"rank"`
	Size       int    `json:"size"`
	Host       string `json:"host"`
	PID        int    `json:"pid"`
	Transport  string `json:"transport,omitempty"`
	// LaunchRank is the rank with which the process called Join. Unlike Rank, it is the same in
	// subgroups and after Shrink.
	LaunchRank int `json:"launch_rank"`
	// LaunchRanks holds the launch rank of each rank. It is nil if all ranks equal their launch ranks.
	LaunchRanks []int `json:"launch_ranks,omitempty"`
	// Position is what the algorithms know about the rank's hardware.
	Position Position `json:"position,omitzero"`
}

// LaunchRankOf returns the launch rank of a rank of the group, such as the Peer of an operation. It returns
// a negative number, such as [AnyPeer], unchanged.
func (g *Group) LaunchRankOf(rank int) int {
	if rank < 0 || rank >= len(g.LaunchRanks) {
		return rank
	}
	return g.LaunchRanks[rank]
}

// Process identifies the process as errors do, as in `rank 3 (node1)` or `rank 3 (node1, rank 1 of "tensor")`.
func (g *Group) Process() string {
	return ranklist.NewProcess(g.LaunchRank, g.Host, g.Name, g.Rank, g.Subgroup).String()
}

// Time is an instant in nanoseconds since the Unix epoch. A process reads the host's wall clock once, when it
// starts, and adds monotonic time from then on, so later changes of the wall clock have no effect. See
// [Align] for times from several hosts.
type Time int64

var processStart = time.Now()

// Now returns the current time.
func Now() Time { return Time(processStart.UnixNano()) + Time(time.Since(processStart)) }

// Sub returns the duration t-u.
func (t Time) Sub(u Time) time.Duration { return time.Duration(t - u) }

// The names of the point-to-point operations.
const (
	Send  = "send"
	Recv  = "recv"
	Probe = "probe"
)

// The names of the operations that implement other calls of the API. One call of Split, Sub or Grow appears
// as several operations, namely collectives and a control operation, which all have the name of the call.
const (
	BroadcastBytes = "broadcastbytes"
	AllGatherBytes = "allgatherbytes"
	Split          = "split"
	Sub            = "sub"
	NewMesh        = "newmesh"
	Grow           = "grow"
	Shrink         = "shrink"
	Agree          = "agree"
	Close          = "close"
)

// AnyPeer is the Peer of a receive or probe from any source until it has matched a message.
const AnyPeer = -1

// An Operation is one rank's part in a collective or a control operation, or one send, receive or probe.
type Operation struct {
	// Name is that of the program's call in lower case, such as "allreduce", "barrier", Send or Split.
	Name string `json:"name"`
	// ID is the same in the events for the start and the end of a send, receive or probe. Use it to pair these
	// events, because Peer, Seq and Bytes can change in between. It is 0 for a collective.
	ID uint64 `json:"-"`
	// Seq is the number of a collective among those of its group, or of a message among those to or from Peer.
	// It counts from 1, and is the same on all ranks that take part. Until a receive has matched a message, its
	// Seq is only an estimate, or 0.
	Seq       uint64 `json:"seq"`
	Peer      int    `json:"peer,omitempty"`      // of a send, receive or probe; may be AnyPeer
	Bytes     int    `json:"bytes,omitempty"`     // in the larger of this rank's buffers
	Algorithm string `json:"algorithm,omitempty"` // of a collective
	Plan      *Plan  `json:"plan,omitempty"`      // of a collective; shared, and must not be modified
	// Call describes the arguments of a collective that must agree between the ranks. Only the flight
	// recorder sets it.
	Call  string `json:"call,omitempty"`
	Start Time   `json:"start,omitempty"`
	End   Time   `json:"end,omitempty"` // 0 while the operation runs
	// A started collective can move data in Start, or while earlier ones are still running, but its Start is only
	// when its own turn comes. Ahead is the time for which it was already in flight before Start. Within a host, Ahead is
	// recorded only if the group has an Observer.
	Ahead time.Duration `json:"ahead,omitempty"`
	// Withdrawn is set if a receive or probe has ended with allreduce.ErrWithdrawn. It has then neither
	// failed nor moved any data.
	Withdrawn bool `json:"withdrawn,omitempty"`
	// Failed is set if a collective, send, receive or probe has ended with an error.
	Failed bool `json:"failed,omitempty"`
	// Control is set for Agree, Shrink and Close, and for the step of Split, Sub or Grow that forms the new
	// group. These go through the store and are not ordered with the collectives. Their Seq is 0, except that
	// it counts the agreements for Agree.
	Control bool `json:"control,omitempty"`
	// Background is set in Record.Running for a started operation for which the program is not waiting yet.
	// Awaited is the time at which the program began to wait for a started collective, if that was after its
	// Start.
	Background bool `json:"background,omitempty"`
	Awaited    Time `json:"awaited,omitempty"`
	// Stall is the longest wait of a completed operation for another rank. It is zero if there was none.
	Stall Stall `json:"stall,omitzero"`
}

// A Stall is a period in which an operation moved no data because it needed Peer, a rank of the same group.
// That rank may itself have been waiting for another.
//
// Periods of less than 100 µs do not count as stalls. For a collective between hosts, the threshold is higher
// by the time that its buffer needs at 1 Gbit/s, where at most 1 MiB counts. It is thus at most about 8.5 ms.
type Stall struct {
	Peer  int  `json:"peer"`
	Start Time `json:"start"`
	End   Time `json:"end"`
}

// IsP2P reports whether o is a send, a receive or a probe.
func (o *Operation) IsP2P() bool { return o.Name == Send || o.Name == Recv || o.Name == Probe }

// Synchronizes reports whether no rank can end o before all ranks have started it.
func (o *Operation) Synchronizes() bool {
	return !o.Control && slices.Contains([]string{"allreduce", "barrier", "allgather", "reducescatter", "alltoall", Split, Sub}, o.Name)
}

// Duration returns the duration of a completed operation.
func (o *Operation) Duration() time.Duration { return o.End.Sub(o.Start) }

// A Stage is one step in the processing of a sub-chunk.
type Stage uint8

// The stages.
const (
	Registering   Stage = iota // registering memory with the transport
	Copying                    // copying to or from staging memory
	Sending                    // from post to completion, including the wait for the peer
	Receiving                  // from post to completion, including the wait for the peer
	Reducing                   // applying the operator
	Deregistering              // releasing a registration
	Fetching                   // copying between the ranks of a host
	Waiting                    // waiting over about 1 µs in shared memory
	StageCount    int   = iota
)

var stageNames = [StageCount]string{"register", "copy", "send", "receive", "reduce", "deregister", "fetch", "wait"}

// String returns the name of the stage, such as "register".
func (s Stage) String() string {
	if int(s) >= StageCount {
		return "unknown"
	}
	return stageNames[s]
}

// A Span is the time that one sub-chunk of a collective spent in one stage.
type Span struct {
	Seq   uint64 // of the collective
	Stage Stage
	Peer  int // for Sending, Receiving and Waiting; otherwise -1
	// Index, together with Seq and Bytes, matches a send with its receive; see [Messages].
	Index      int
	Bytes      int
	Start, End Time
}

// Multi returns an Observer that passes each event to all observers that are not nil, or nil if there
// are none.
func Multi(observers ...Observer) Observer {
	m := slices.DeleteFunc(slices.Clone(observers), func(o Observer) bool { return o == nil })
	if len(m) == 0 {
		return nil
	}
	return multi(m)
}

type multi []Observer

func (m multi) Observe(ctx context.Context, e Event) {
	for _, o := range m {
		if e.Kind != SpanEnded || o.WantsSpans() {
			o.Observe(ctx, e)
		}
	}
}

func (m multi) WantsSpans() bool { return slices.ContainsFunc(m, Observer.WantsSpans) }
