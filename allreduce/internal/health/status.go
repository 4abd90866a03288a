package health

import (
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/observe"
)

// This file lets a process describe what it is waiting for. chain.go combines the descriptions of several processes.

// A status is a rank's response to a query.
type status struct {
	// These fields describe the collectives of the group that was asked.
	Running uint64 // sequence number of the running collective, or 0
	Begun   uint64 // number of collectives started
	Op      string // name of the running collective
	Waiting int    // the rank whose data that collective needs next, or -1
	// Blocked is how long the collective has been waiting for that rank without any progress.
	Blocked time.Duration `json:",omitempty"`

	// These fields describe the process, in all groups that derive from its call of Join.
	Calls []call
	Quiet time.Duration // since the program last made a call, or returned from one that had to wait
}

// A callKind says which ranks a call needs.
type callKind int

const (
	collectiveCall callKind = iota // needs the ranks that have not entered collective Seq
	peerCall                       // needs Peers, as a send or a receive does
	anySourceCall                  // needs one of the other ranks
	controlCall                    // needs the ranks that are not in a controlCall too, as Agree and Shrink do
)

// A call is an operation in which a process waits for other ranks. It may also be one for which the process polls: a
// receive that has ended without a message, or a started operation whose Work.Wait has returned before the completion.
type call struct {
	Group   membership.Address
	InGroup string `json:",omitempty"` // see roster.inGroup
	Caller  int    // the rank of its process in Group
	Kind    callKind
	Op      string
	Seq     uint64 `json:",omitempty"`
	Peers   []int  `json:",omitempty"`

	// Underway is set if the peer has made the matching call, and only the data is missing.
	Underway bool `json:",omitempty"`
	Role     role `json:",omitempty"`
	// Polls is set for TryProbe, and for a receive that repeats one that has ended without a message.
	Polls bool `json:",omitempty"`
	// AwaitsWork is set for a receive with a context from Idle, if the program has made no other point-to-point
	// call in the group since. That is how an idle worker waits for its next request.
	AwaitsWork bool `json:",omitempty"`
	// Age is the time since the latest poll has ended, or 0 while a caller is waiting.
	Age time.Duration `json:",omitempty"`

	ended         observe.Time // of the latest poll; 0 while a caller is waiting
	collectives   uint64       // the result of Related.collectives when it began
	idle, limited bool         // as in Wait
}

// String returns a text such as `barrier #7 in "row"`.
func (c *call) String() string {
	if c.Seq == 0 {
		return c.Op + c.InGroup
	}
	return fmt.Sprintf("%s #%d%s", c.Op, c.Seq, c.InGroup)
}

// A role says whether a call explains why its process makes no progress.
//
// Most calls do, but a receive may belong to a listener: a goroutine that waits for a rare message, such as a
// request to stop, while another goroutine does the work. If the working goroutine hangs, the process is the
// straggler even though it is in a call. Go does not reveal which goroutine does the work. The evidence is
// instead whether the process has begun a collective while the receive was waiting. If it has, the work has
// continued without the message, so the receive is probably a listener.
//
// No number of collectives makes this certain, because one goroutine may need a message while another keeps
// running collectives. A context from Idle is better evidence.
//
// The roles are ordered by how likely the call is to be a listener.
type role int

const (
	// blocks is the role of sends, collectives, control calls, and receives whose message is underway. It is also the
	// role of a receive that has a deadline and is not a poll, until the process begins another collective.
	blocks role = iota
	// mayListen is the role of any other receive during which the process has begun no collective.
	mayListen
	// likelyListens is the role of a receive during which the process has begun a collective.
	likelyListens
	// listens is the role of a receive or collective whose context is from Idle.
	listens
)

const (
	// longestPollPause is how long a listener that polls is assumed to sleep between its calls, at most.
	longestPollPause = 2 * time.Second

	// maxCalls limits the size of a status.
	maxCalls = 32
)

func (c *call) receives() bool { return c.Op == observe.Recv || c.Op == observe.Probe }

// inferRole returns the role of c. overtaken says whether its process has begun a collective since c began.
func (c *call) inferRole(overtaken bool) role {
	switch {
	case c.Underway: // the process may need the data, however the wait has begun
		return blocks
	case c.idle && (c.receives() || c.Kind == collectiveCall):
		return listens
	case !c.receives():
		return blocks
	case overtaken:
		return likelyListens
	case c.limited:
		return blocks
	}
	return mayListen
}

// status returns this rank's response to a query in the group of m.
func (m *Monitor) status() status {
	s := status{
		Running: m.Ops.Running(),
		Begun:   m.Ops.Begun(),
		Waiting: m.Ops.CollectivePeer(),
		Blocked: m.Ops.BlockedFor(),
		Calls:   m.cfg.Related.calls(),
		Quiet:   m.quiet(),
	}
	s.Op, _ = m.Ops.Operation()
	return s
}

// quiet returns the value of status.Quiet. The ledger has the calls that had to wait, and the watchdogs have the others.
// A group that is no longer open can be left out, because its Close has passed through the ledger.
func (m *Monitor) quiet() time.Duration {
	quiet := m.Ops.SinceLastCall()
	for _, related := range m.cfg.Related.open() {
		quiet = min(quiet, related.watchdog.sinceActivity())
	}
	return quiet
}

// newCall returns a call in the group of b.
func (b *blamer) newCall(kind callKind, op string, seq uint64, peers ...int) call {
	return call{Group: b.address, InGroup: b.inGroup(), Caller: b.rank, Kind: kind, Op: op, Seq: seq, Peers: peers}
}

// messageCall returns the call that wait stands for.
func (b *blamer) messageCall(wait Wait) call {
	c := b.newCall(anySourceCall, wait.Name, wait.Seq)
	if wait.Peer >= 0 {
		c.Kind = peerCall
		c.Peers = []int{wait.Peer}
	}

	c.Underway = wait.Underway
	c.ended = wait.Ended
	c.collectives = wait.Collectives
	c.idle = wait.Idle
	c.limited = wait.Limited && !wait.Polls
	c.Polls = wait.Polls
	c.AwaitsWork = wait.Idle && wait.Latest && !wait.Polls
	return c
}

// newOwnCall is like newCall for a call that the program is making right now.
func (m *Monitor) newOwnCall(kind callKind, op string, seq uint64) call {
	c := m.newCall(kind, op, seq)
	c.collectives = m.Collectives()
	return c
}

// SetGaveUp records the latest time at which a caller has stopped waiting for a collective that is still incomplete.
// The time is 0 if there is no such collective.
//
// The queue of collectives pushes this value, because a status must not take the queue's lock. Methods of the
// caller's context run under that lock, and may block.
func (m *Monitor) SetGaveUp(at observe.Time) { m.gaveUp.Store(int64(at)) }

// collectiveCalls returns the running collective of the group, if the program waits for it or has waited in vain.
// Collectives complete in order, so a wait for a later collective is also a wait for the running one.
func (m *Monitor) collectiveCalls() []call {
	seq := m.Ops.Running()
	if seq == 0 {
		return nil
	}

	name, _ := m.Ops.Operation()
	c := m.newOwnCall(collectiveCall, name, seq)
	c.idle = m.Ops.Idles(seq)
	if !m.Ops.CollectiveAwaited() {
		c.ended = observe.Time(m.gaveUp.Load())
		if neverAwaited := c.ended == 0; neverAwaited {
			return nil
		}
	}
	return []call{c}
}

// messageCalls returns the messages of the group that the program waits for, or has waited for in vain.
func (m *Monitor) messageCalls() (calls []call) {
	engine := m.watchdog.engine.Load()
	if engine == nil || len(m.members) == 1 {
		return nil
	}

	for _, wait := range (*engine).Awaited() {
		if wait.Peer != m.rank { // a message to this rank itself depends on no other process
			calls = append(calls, m.messageCall(wait))
		}
	}
	return calls
}

// controlCalls returns the calls of the group that wait for other ranks through the store, and a running Close.
func (m *Monitor) controlCalls() (calls []call) {
	for _, name := range m.Ops.RunningControl() {
		c := m.newOwnCall(controlCall, name, 0)
		if name == observe.Close { // it needs only the rank that has not taken its data yet
			c.Kind = peerCall
			if peer := m.ClosingFor(); peer >= 0 {
				c.Peers = []int{peer}
			}
		}
		calls = append(calls, c)
	}
	return calls
}

// calls returns the value of status.Calls.
func (r *Related) calls() []call {
	var all []call
	for _, m := range r.open() {
		all = append(all, m.controlCalls()...)
		all = append(all, m.collectiveCalls()...)
		if !m.isReplaced() {
			all = append(all, m.messageCalls()...)
		}
	}

	collectives := r.collectives()
	now := observe.Now()
	var calls, listeners []call
	for _, c := range all {
		if c.ended != 0 {
			c.Age = max(now.Sub(c.ended), 1)
		}

		overtaken := collectives != c.collectives // the process has begun a collective after c
		c.Role = c.inferRole(overtaken)

		mayPoll := c.receives() && c.Age <= longestPollPause
		switch {
		case c.receives() && c.Role == listens && overtaken: // the program has said that it waits for work, and works meanwhile
		case c.ended != 0 && overtaken && !mayPoll: // the program has gone on without the data
		case c.Role >= likelyListens:
			listeners = appendDistinct(listeners, c)
		default:
			calls = appendDistinct(calls, c)
		}
	}

	calls = append(calls, listeners...)
	return calls[:min(len(calls), maxCalls)]
}

// appendDistinct appends c to calls, unless calls has maxCalls entries already, or has a call that is still
// waiting for the same ranks in the same way. c would then add nothing to the search.
func appendDistinct(calls []call, c call) []call {
	isAlike := func(other call) bool {
		sameRanks := other.Group == c.Group && other.Kind == c.Kind && slices.Equal(other.Peers, c.Peers)
		return sameRanks && other.Underway == c.Underway && other.Role == c.Role && other.Polls == c.Polls && other.Age == 0
	}
	if len(calls) == maxCalls || slices.ContainsFunc(calls, isAlike) {
		return calls
	}
	return append(calls, c)
}

func (m *Monitor) isReplaced() bool { return m.stopped() && m.gen.State().Replaced }
