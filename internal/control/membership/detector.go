package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// A pingResult is the outcome of a ping.
type pingResult int

const (
	notPinged pingResult = iota
	answered             // the process or its stand-in has responded, or a debugger holds it
	refused              // its host says that the process no longer listens
	silent               // any other error, usually a timeout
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

// CappedTimeout returns the peer timeout, but at most its default of 10 s. The pauses and polling intervals
// of recovery are fractions of this value. A user who sets a long peer timeout wants silent members to be
// tolerated for longer, and does not want every other step of a recovery to be slower too.
func CappedTimeout(peerTimeout time.Duration) time.Duration {
	return min(peerTimeout, transport.DefaultPeerTimeout)
}

// pingTimeout is how long a member has to answer a request whose sender can try again or use the store
// instead.
func pingTimeout(peerTimeout time.Duration) time.Duration { return min(peerTimeout/4, time.Second) }

// leaseGrace is how long a member has to answer a ping after its lease has ended.
//
// With a peer timeout of 10 s, a process renews its lease every 1.25 s. If it renews at 0 s and falls silent
// at 1.2 s, the lease ends at 10 s, after only 8.8 s of silence. Waiting for one more renewal interval
// ensures that the silence has lasted for the full peer timeout. A longer grace period would only delay the
// detection of a failed host.
func leaseGrace(peerTimeout time.Duration) time.Duration {
	return max(rdzv.RenewalInterval(peerTimeout), pingTimeout(peerTimeout))
}

// evidence is what a detector knows about another member.
type evidence struct {
	result     pingResult    // of the latest complete ping
	resultAt   time.Time     // when that ping ended
	answeredAt time.Time     // zero if it has never answered
	silence    time.Duration // how long pings have gone unanswered while this process was running
	ended      []uint64      // the IDs of the generations that this process uses and the member has disconnected from

	pinging  bool
	pingedAt time.Time // the start of the latest ping

	held      bool      // a debugger held the member at the latest check
	excusedAt time.Time // the last time that a debugger held it, or that its stand-in answered for it
}

// A detector pings other members to find out whether their processes are running. It is needed only when a
// lease does not answer that question, as when the lease has ended or the store is unavailable. It serves all
// generations and subgroups that derive from one Join, with at most one ping per member under way. It decides
// nothing itself: the coordinator (review.go) and the users of a generation (peers.go) say which members to
// ping, and read the evidence. If every member pinged every other all the time, the number of messages would be
// quadratic.
type detector struct {
	sys     system
	self    *Member       // that of the family; mu guards its LaunchRank; see adoptRank
	timeout time.Duration // the peer timeout
	log     *slog.Logger
	// send pings m, and returns the value for evidence.ended.
	send func(ctx context.Context, m *Member) ([]uint64, error)
	// changed is called with mu held when there is new evidence.
	changed func()

	ctx   context.Context // is not canceled when the store is lost
	stop  context.CancelFunc
	tasks taskGroup

	mu     sync.Locker          // the session's lock
	peers  map[string]*evidence // by member ID
	heldAt time.Time            // the last time that a debugger held any member
}

// start initializes the rest of d. The fields from sys to changed, and mu, must already be set. The caller
// must call close.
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
	return e.pinging || e.held || now.Sub(e.resultAt) <= d.timeout/2 || now.Sub(e.excusedAt) <= d.timeout
}

// entry returns the evidence about m for the caller to change. It replaces evidence that is not recent with
// an empty entry. The caller holds d.mu.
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

// check starts a ping of m, unless one is under way. patience is how long m has to answer. It is raised to at
// least leaseGrace, and then cut to the rest of the peer timeout if m has already been silent. The caller
// holds d.mu.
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
	if e.silence < d.timeout {
		// End the ping when the silence reaches the peer timeout, because the evidence changes only when a ping
		// ends.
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
			// The ping took far longer than its limit, so this process was suspended meanwhile. The peer may have hung
			// up for that reason, and the error says nothing about it.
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

// ping is like send, but counts a process as having answered if it is alive and cannot run goroutines. That is so if a
// debugger holds it, or if its stand-in has answered; see package standin.
func (d *detector) ping(ctx context.Context, m *Member) (ended []uint64, err error) {
	if d.isHeld(m) {
		return nil, nil
	}
	ended, err = d.send(ctx, m)
	if errors.Is(err, extension.ErrBusy) {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.entry(m).excusedAt = d.sys.now()
		return nil, nil
	}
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
	ownRank := d.self.LaunchRank
	wasHeld := d.about(m).held
	if held || wasHeld { // it may have been held until just now
		d.heldAt = d.sys.now()
		e := d.entry(m)
		e.held = held
		e.excusedAt = d.heldAt
	}
	d.mu.Unlock()

	if held && !wasHeld {
		who := ranklist.Process{LaunchRank: m.LaunchRank, Host: m.Label()}
		d.log.Warn(fmt.Sprintf("a debugger holds %v; waiting for it to continue", who), "debugger", debugger, launcher.RankAttr(ownRank))
	}
	return held
}
