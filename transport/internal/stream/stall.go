//go:build unix

package stream

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// AckState is what the kernel knows about the acknowledgments of a connection.
type AckState struct {
	// Acked is the total number of bytes that the peer has acknowledged.
	Acked uint64
	// Queued reports whether the kernel holds data, sent or not, that the peer has yet to acknowledge.
	Queued bool
	// Due reports whether the kernel waits for the peer to acknowledge something: data, a zero-window probe or a
	// keepalive probe.
	Due bool
	// Retransmitting reports whether the kernel waits for the acknowledgment of data, and the peer's window is
	// open.
	Retransmitting bool
	// Retries changes whenever the kernel sends the unacknowledged data or probe again.
	Retries int
	// Reset reports whether the kernel has ended the connection.
	Reset bool
}

// A ProbeResult is what a connection request has shown about the path to a host.
type ProbeResult int32

// The results of Config.Probe.
const (
	Unanswered     ProbeResult = iota
	AnsweredLate               // a request was lost, or could not be sent
	AnsweredAtOnce             // nothing was lost
)

// A stall is timed by counting checks, which run every 1/16 of the peer timeout. A clock would also count the
// time in which this process was suspended.
const (
	checksPerTimeout = 16
	// silenceLimit is the number of checks for which a host must be silent before its connection fails. It exceeds
	// the peer timeout by the time that the failure detector needs for its ping, so that the detector reports a
	// failed host first.
	silenceLimit = checksPerTimeout + 2
	// cleanLimit is the number of probes in a row that must be answered at once to show that the path loses no
	// packets. That is about all the probes that fit in the peer timeout.
	cleanLimit = checksPerTimeout - 2
	// A job must survive an outage of 4/5 of the peer timeout, so a retransmission that is lost within that time
	// proves nothing. outageLimit is the first check at which a newly seen retransmission was certainly sent after
	// that time. Of the 2 that it adds, one rounds up, and one allows for a retransmission that was sent just
	// after the previous check.
	outageLimit = checksPerTimeout*4/5 + 2
)

// Numbers of unacknowledged retries that prove a connection to be dead.
const (
	retriesOnCleanPath = 2
	retriesOnLossyPath = 15 // the default of net.ipv4.tcp_retries2
)

// stallState tracks a connection on which an acknowledgment is overdue.
//
// A long stall alone does not prove that the connection is broken. Most kernels double the pause between
// retransmissions, so an outage of 7 s stalls a connection for 13 s. A stalled connection therefore probes the
// peer's host with connection requests, one at a time. It fails only once the stall has lasted for the peer
// timeout, and only in these cases:
//
//   - No probe has been answered for silenceLimit checks. The host is unreachable.
//   - The last cleanLimit probes were all answered at once, but 2 retransmissions in that time were not
//     acknowledged. The host is reachable, but this connection is dead.
//   - Probes are answered only now and then, and 15 retransmissions were not acknowledged. That is too many for
//     random loss, so the connection is dead.
//
// In the last two cases, the latest retransmission must have been seen at check outageLimit or later.
//
// TCP_USER_TIMEOUT cannot replace this check. It can expire between two retransmissions, when the outage is
// already over, and it drops a healthy peer that is only late to read.
type stallState struct {
	checks  int  // checks since the one that first saw the stall
	hurried bool // the latest argument of Config.Hurry

	retries     int // the latest AckState.Retries
	failed      int // checks that have seen a new retry
	lastRetryAt int // the latest of those checks

	probe       *hostProbe // the latest; nil before the first
	silentFor   int        // checks since a probe was last answered
	cleanFor    int        // checks in a row whose probes were answered at once
	failedClean int        // checks among the cleanFor that have seen a new retry
}

// A hostProbe is a running or finished call of Config.Probe.
type hostProbe struct {
	result atomic.Int32 // a ProbeResult
	cancel context.CancelFunc
}

// stallTimer runs the checks on a goroutine of its own, because the owner may not be polling. For example, its
// last send may have completed, so that it now waits on another transport. If that data gets stuck, only this
// side can notice, because the peer does not know that it was sent. A stallTimer is guarded by Transport.mu.
type stallTimer struct {
	timer  *time.Timer // nil before the first poll
	armed  bool
	polled bool // the owner has polled since the previous check
}

// notePoll starts the checks, which go on while the owner polls or sleeps, or data is unacknowledged. The caller
// must hold t.mu.
func (t *Transport) notePoll() {
	s := &t.stallTimer
	s.polled = true
	if !s.armed && t.cfg.AckState != nil {
		t.armStallTimer()
	}
}

func (t *Transport) armStallTimer() {
	s := &t.stallTimer
	s.armed = true

	interval := t.id.PeerTimeout / checksPerTimeout
	if s.timer == nil {
		s.timer = time.AfterFunc(interval, t.failStalledPeers)
	} else {
		s.timer.Reset(interval)
	}
}

// failStalledPeers fails all connections to peers that have stopped acknowledging data.
func (t *Transport) failStalledPeers() {
	t.mu.Lock()
	defer t.mu.Unlock()

	ownerWaits := t.stallTimer.polled || t.workers.ownerAsleep
	t.stallTimer.polled = false

	watching := false
	for _, c := range t.conns {
		awaited := ownerWaits && t.awaits(c)
		for _, s := range c.sockets {
			if err := s.checkStall(awaited); err != nil {
				t.failPeer(s, awaited, err)
			}
			watching = watching || s.isWatched(awaited)
		}
		if awaited {
			c.checkBrokenSocket()
		}
	}

	t.stallTimer.armed = false
	if watching {
		t.armStallTimer()
	}
}

// VisitSockets calls visit with the peer and descriptor of each open socket, while it holds the transport's lock.
func (t *Transport) VisitSockets(visit func(rank, fd int)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.sockets {
		if s.c.err == nil {
			visit(s.c.peer.Rank, s.fd)
		}
	}
}

// failPeer fails all connections to the peer of the stalled socket. awaited reports whether a call of the owner
// depends on that peer. The caller must hold t.mu.
func (t *Transport) failPeer(stalled *socket, awaited bool, err error) {
	rank := stalled.c.peer.Rank
	if !awaited {
		// There may be no request that could return the error, so Poll returns it. The owner must learn of it: in a
		// ring, it now waits for another rank, which in turn depends on the lost data.
		*t.lostSends.Push() = t.OpError("send", rank, err)

		// The peer must learn of it too, even if the owner never polls again. Make the close send a reset, because a
		// FIN would wait behind the data that is stuck.
		t.log.Warn(fmt.Sprintf("%s: resetting the connection to rank %d of this group", t.cfg.Name, rank), "cause", err)
		unix.SetsockoptLinger(stalled.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	}

	for _, c := range t.conns {
		if c.peer.Rank == rank {
			c.fail("send", err)
		}
	}
	t.Wake()
}

// awaits reports whether a call of the owner depends on the peer of c, on any connection.
func (t *Transport) awaits(c *conn) bool {
	isBusyWithPeer := func(other *conn) bool { return other.peer.Rank == c.peer.Rank && other.busy() }
	return t.flushing || c.busy() || slices.ContainsFunc(t.conns, isBusyWithPeer)
}

// isWatched reports whether the stall check applies to s. It does if s has unacknowledged data, or if the owner
// waits for the peer and s may bring the data. Any other socket is idle, and survives an outage of any length.
func (s *socket) isWatched(awaited bool) bool {
	mayBringData := s.isFirst() || s.c.arrivals.messages.Len() > 0
	return !s.c.released() && !s.farewell.confirmed && (awaited && mayBringData || s.inFlight)
}

// checkStall updates s.stall, and returns an error if the peer is lost.
func (s *socket) checkStall(awaited bool) error {
	acks := s.sampleAcks(awaited)
	switch {
	case acks.Reset && !s.isFirst():
		s.checkReset()
		return nil
	case !acks.Due:
		s.endStall()
		return nil
	case s.stall == nil: // the data may have been sent a moment ago
		s.stall = &stallState{retries: acks.Retries}
		return nil
	}

	stall := s.stall
	stall.checks++
	s.hurry(acks.Retransmitting)
	if needsProbe := stall.readProbe(); needsProbe {
		stall.probe = s.startProbe()
	}

	// Reach the verdict before counting a new retry, because its acknowledgment may still be on its way.
	err := stall.verdict(s.t.id.PeerTimeout, s.ends)
	stall.countRetry(acks.Retries)
	return err
}

// checkReset fails the connection if an added socket has been reset while it had unacknowledged data. The peer
// may never have attached that socket. It would then not notice the reset, and would wait for the data forever.
func (s *socket) checkReset() {
	s.endStall()
	if lost := s.hasSent && s.t.cfg.Backlog(s.fd) > 0; !lost {
		return
	}

	s.c.sendFailed(unix.ECONNRESET)
	s.inFlight = true // the next check tries again if the connection is still open
	s.t.Wake()
}

// sampleAcks returns the state of the socket, or the zero value if that does not matter. It ends a stall if
// an acknowledgment has arrived since the previous sample.
func (s *socket) sampleAcks(awaited bool) AckState {
	if !s.isWatched(awaited) {
		return AckState{}
	}

	acks := s.t.cfg.AckState(s.fd)
	s.inFlight = acks.Queued || s.tx.frames.Len() > 0
	if acks.Acked != s.acked {
		s.acked = acks.Acked
		s.endStall() // what is due now may begin another
	}
	return acks
}

func (s *socket) endStall() {
	if s.stall == nil {
		return
	}

	if s.stall.probe != nil {
		s.stall.probe.cancel()
	}
	s.hurry(false)
	s.stall = nil
}

// hurry calls Config.Hurry if its setting has to change. s is stalled.
func (s *socket) hurry(on bool) {
	if s.stall.hurried != on {
		s.stall.hurried = on
		s.t.cfg.Hurry(s.fd, on)
	}
}

// startProbe calls Config.Probe in the background.
func (s *socket) startProbe() *hostProbe {
	ctx, cancel := context.WithCancel(context.Background())
	p := &hostProbe{cancel: cancel}
	go func() {
		defer cancel()
		p.result.Store(int32(s.t.cfg.Probe(ctx, s.probeAddr)))
	}()
	return p
}

// probeAddr returns the address to probe on the peer's host of nc. It must have a port that firewalls admit.
// The port of the listening side is in the range that is open on all hosts, whereas the dialer's ephemeral port
// may not be, so both sides use the listening port. Nothing needs to listen on that port on the dialer's host,
// because a refusal is an answer too.
func probeAddr(nc net.Conn, dialer bool) string {
	host, port, _ := net.SplitHostPort(nc.RemoteAddr().String())
	if !dialer {
		_, port, _ = net.SplitHostPort(nc.LocalAddr().String())
	}
	return net.JoinHostPort(host, port)
}

// readProbe counts the state of the latest probe, and reports whether another has to start.
func (s *stallState) readProbe() (needsProbe bool) {
	result := Unanswered
	if s.probe != nil {
		result = ProbeResult(s.probe.result.Load())
	}

	if result == Unanswered {
		s.silentFor++
	} else {
		s.silentFor = 0
	}
	if result == AnsweredAtOnce {
		s.cleanFor++
	} else {
		s.cleanFor = 0
		s.failedClean = 0
	}
	return s.probe == nil || result != Unanswered
}

// countRetry takes note of the current value of AckState.Retries.
func (s *stallState) countRetry(retries int) {
	if retries == s.retries {
		return
	}

	s.retries = retries
	s.lastRetryAt = s.checks
	s.failed++
	if s.cleanFor > 0 {
		s.failedClean++
	}
}

// verdict returns an error in the cases that are listed at stallState. ends names the addresses of the socket.
func (s *stallState) verdict(peerTimeout time.Duration, ends string) error {
	if s.checks < checksPerTimeout {
		return nil
	}

	stalledFor := (time.Duration(s.checks) * (peerTimeout / checksPerTimeout)).Round(time.Millisecond)
	stalled := fmt.Errorf("%w: no data acknowledged for %v on the connection %s", transport.ErrPeerLost, stalledFor, ends)
	cleanPath := s.cleanFor >= cleanLimit
	switch {
	case s.silentFor >= silenceLimit:
		return fmt.Errorf("%w, and the host does not respond", stalled)
	case s.lastRetryAt < outageLimit:
		return nil
	case cleanPath && s.failedClean >= retriesOnCleanPath, s.failed >= retriesOnLossyPath:
		return fmt.Errorf("%w, although the host responds to small packets (MTU black hole, or a firewall has dropped "+
			"the connection); lower this host's MTU to the path MTU, allowing for any tunnels", stalled)
	}
	return nil
}
