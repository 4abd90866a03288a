package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// A pingResult is the outcome of a ping.
type pingResult int

const (
	notPinged pingResult = iota
	answered             // or a debugger holds the process
	refused
	silent
)

func classifyPing(err error) pingResult {
	switch {
	case err == nil:
		return answered
	case errors.Is(err, transport.ErrPeerClosed) && !errors.Is(err, extension.ErrUnreachable):
		return refused
	default:
		return silent
	}
}

// CappedTimeout returns the peer timeout, but at most its default. The pauses and intervals of recovery derive
// from it, because a long timeout must delay only the verdict on a silent member.
func CappedTimeout(peerTimeout time.Duration) time.Duration {
	return min(peerTimeout, transport.DefaultPeerTimeout)
}

// pingTimeout is how long a member has to answer if the caller can do without it.
func pingTimeout(peerTimeout time.Duration) time.Duration { return min(peerTimeout/4, time.Second) }

// leaseGrace is how long a member has to answer after its lease has ended. The last renewal may have preceded
// the silence by an interval, so only then has that certainly lasted for the peer timeout. It is no longer,
// because it adds to the time in which a failed host is detected.
func leaseGrace(peerTimeout time.Duration) time.Duration {
	return max(rdzv.RenewalInterval(peerTimeout), pingTimeout(peerTimeout))
}

// evidence is what a detector knows about another member.
type evidence struct {
	result     pingResult    // of the latest complete ping
	resultAt   time.Time     // when that ended
	answeredAt time.Time     // zero if it has never answered
	silence    time.Duration // for which pings have gone unanswered while this process was running
	ended      []uint64      // the generations in use here that it has disconnected from

	pinging  bool
	pingedAt time.Time // the start of the latest ping

	held   bool      // by a debugger, at the latest look
	heldAt time.Time // when that was last true
}

// A detector finds out whether the processes of other members are running, once their leases no longer vouch for
// them. It serves all generations and subgroups that derive from one Join, with at most one ping per member
// under way. The coordinator (review.go) and the users of a generation (peers.go) only say which members
// matter to them, and read the evidence.
type detector struct {
	sys     system
	self    Member
	timeout time.Duration // the peer timeout
	log     *slog.Logger
	// send pings m, and returns the value for evidence.ended.
	send func(ctx context.Context, m *Member) ([]uint64, error)
	// changed is called with mu held when there is new evidence.
	changed func()

	ctx   context.Context // outlasts the store
	stop  context.CancelFunc
	tasks taskGroup

	mu     sync.Locker          // that of the session
	peers  map[string]*evidence // by member ID
	heldAt time.Time            // the latest of any member
}

// start completes d, whose first group of fields and lock must be set. The caller must call close.
func (d *detector) start() {
	d.ctx, d.stop = context.WithCancel(context.Background())
	d.tasks.sys = d.sys
	d.peers = map[string]*evidence{}
}

func (d *detector) close() {
	d.stop()
	d.tasks.wait()
}

// about returns the evidence about m, which is zero unless it is recent. The caller holds d.mu.
func (d *detector) about(m *Member) evidence {
	if e := d.peers[m.ID]; e != nil && d.isRecent(e) {
		return *e
	}
	return evidence{}
}

func (d *detector) isRecent(e *evidence) bool {
	now := d.sys.now()
	return e.pinging || e.held || now.Sub(e.resultAt) <= d.timeout/2 || now.Sub(e.heldAt) <= d.timeout
}

// entry is like about, for changing the evidence.
func (d *detector) entry(m *Member) *evidence {
	e := d.peers[m.ID]
	if e == nil || !d.isRecent(e) {
		e = new(evidence)
		d.peers[m.ID] = e
	}
	return e
}

// prune frees the evidence that is no longer recent. The caller holds d.mu.
func (d *detector) prune() {
	maps.DeleteFunc(d.peers, func(_ string, e *evidence) bool { return !d.isRecent(e) })
}

// check starts a ping that m has the given time to answer, unless one is under way. The caller holds d.mu.
func (d *detector) check(m *Member, patience time.Duration) {
	e := d.entry(m)
	if e.pinging || d.ctx.Err() != nil {
		return
	}

	start := d.sys.now()
	if e.result == silent {
		e.silence += min(start.Sub(e.resultAt), d.timeout/4)
	}
	e.pinging = true
	e.pingedAt = start
	patience = max(patience, leaseGrace(d.timeout))
	if e.silence < d.timeout { // readers must learn on time when it has lasted that long
		patience = min(patience, d.timeout-e.silence)
	}

	d.tasks.start(func() {
		ctx, cancel := d.sys.withRunTimeout(d.ctx, patience)
		defer cancel()
		ended, err := d.ping(ctx, m)

		result := classifyPing(err)
		waited := d.sys.now().Sub(start)
		switch {
		case ctx.Err() != nil:
			waited = patience
		case err != nil && waited > patience+d.timeout:
			// This process was suspended, and the peer may have hung up for that reason.
			result = notPinged
		}
		d.record(e, result, waited, ended)
	})
}

// record completes a ping.
func (d *detector) record(e *evidence, result pingResult, waited time.Duration, ended []uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()

	e.pinging = false
	e.result = result
	e.resultAt = d.sys.now()
	if result == silent {
		e.silence += waited
	} else {
		e.silence = 0
	}
	if result == answered {
		e.answeredAt = e.resultAt
		e.ended = ended
	}
	d.changed()
}

// ping is like send, but a debugger answers for the process that it holds.
func (d *detector) ping(ctx context.Context, m *Member) (ended []uint64, err error) {
	if d.isHeld(m) {
		return nil, nil
	}
	ended, err = d.send(ctx, m)
	if err != nil && d.isHeld(m) {
		return nil, nil
	}
	return ended, err
}

// isHeld reports whether a debugger holds m, and warns when that begins. The caller does not hold d.mu.
func (d *detector) isHeld(m *Member) bool {
	if !d.self.canObserve(m) {
		return false
	}
	debugger, held := d.sys.debugger(m.PID)

	d.mu.Lock()
	wasHeld := d.about(m).held
	if held || wasHeld { // it may have been held until just now
		d.heldAt = d.sys.now()
		e := d.entry(m)
		e.held = held
		e.heldAt = d.heldAt
	}
	d.mu.Unlock()

	if held && !wasHeld {
		who := ranklist.Process{LaunchRank: m.LaunchRank, Host: m.Label()}
		d.log.Warn(fmt.Sprintf("a debugger holds %v; waiting for it to continue", who), "debugger", debugger, "rank", d.self.LaunchRank)
	}
	return held
}
