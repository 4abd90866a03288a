//go:build unix

package tcp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/redial"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Dial connects to the rank whose listener has the address addr. It tries that rank's IP addresses
// in order of preference and returns once the peer has accepted the connection or ctx is done.
func (t *tcpTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	return t.DialOn(ctx, addr, peer, nil)
}

// DialOn implements [extension.Multinetwork]. If networks is empty, it uses all of them.
func (t *tcpTransport) DialOn(ctx context.Context, addr string, peer transport.Peer, networks []int) (transport.Conn, error) {
	e, err := parseEndpoint(addr)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%w: %w", transport.ErrInvalid, err))
	}

	to := target{addrs: t.candidates(e), socketID: e.socketID}
	if len(networks) == 0 {
		for i := range t.commonNetworks(e) {
			networks = append(networks, i)
		}
	} else {
		to = t.targetOn(e, networks...)
	}
	if len(to.addrs) == 0 {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf(
			"%w: peer is on another host but listens on loopback only (%s); "+
				"set its RINGO_ADVERTISE or Listen address to one that this host can reach", transport.ErrPeerLost, addr))
	}

	to.peer = &e
	first, err := t.dialPreferred(ctx, to)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
	}

	// The peer accepts each connection only once, so the rest of the handshake cannot start over.
	limitSilence(first.nc, kernelLimit(t.Identity().PeerTimeout))
	c, err := t.Connect(ctx, first.nc, peer, t.socketDialer(e, first, networks))
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
	}
	return c, nil
}

// Networks implements [extension.Multinetwork].
func (t *tcpTransport) Networks(addr string) []string {
	e, err := parseEndpoint(addr)
	if err != nil {
		return []string{addr} // Dial reports the error
	}

	var best []string
	for _, addrs := range e.networks[:t.commonNetworks(e)] {
		firstRemote := slices.IndexFunc(addrs, func(addr string) bool { return !isLoopback(addr) })
		best = append(best, addrs[max(firstRemote, 0)])
	}
	return best
}

// commonNetworks returns the number of networks that a connection to e can use, which is at least 1.
func (t *tcpTransport) commonNetworks(e endpoint) int {
	return min(max(len(t.networks), 1), len(e.networks))
}

// targetOn returns the addresses of e on the given networks, with a source on the first of them.
func (t *tcpTransport) targetOn(e endpoint, networks ...int) target {
	to := target{addrs: t.candidates(e.on(networks...)), socketID: e.socketID}
	if networks[0] < len(t.networks) {
		to.from = t.networks[networks[0]]
	}
	return to
}

// socketDialer returns the function that opens the further sockets of a connection to e. first is the result of
// dialing its first socket. If the connection has several networks, the slots use them in turn, beginning with
// the network of the first socket. Otherwise all slots dial the address of the first socket.
func (t *tcpTransport) socketDialer(e endpoint, first dialResult, networks []int) stream.SocketDialer {
	sameHost := stream.IsSameHost(first.nc)
	if !sameHost && max(len(t.networks), 1) != len(e.networks) && !t.loggedNetworks.Swap(true) {
		t.Identity().Logger.Warn("tcp: a peer lists another number of networks, so some are not used; set the same RINGO_NETWORK on all hosts",
			"own", t.cfg.Network, "peer", first.addr, "peer_networks", len(e.networks))
	}

	firstAddr := first.addr
	selectsNetwork := !sameHost && t.commonNetworks(e) > 1
	start := 0
	if selectsNetwork {
		hasFirstAddr := func(network int) bool { return slices.Contains(t.candidates(e.on(network)), firstAddr) }
		start = max(slices.IndexFunc(networks, hasFirstAddr), 0)
	}

	return func(ctx context.Context, slot int) (net.Conn, error) {
		to := target{addrs: []string{firstAddr}, socketID: e.socketID}
		if selectsNetwork {
			to = t.targetOn(e, networks[(start+slot)%len(networks)])
		}
		if len(to.addrs) == 0 {
			return nil, fmt.Errorf("the peer has no address on the network %q", to.from)
		}

		winner, _, err := t.dialParallel(ctx, to, fallbackDelay)
		if err != nil {
			return nil, err
		}
		limitSilence(winner.nc, kernelLimit(t.Identity().PeerTimeout))
		return winner.nc, nil
	}
}

// Call sends a request of the control channel to the rank that listens at addr, and returns its response.
// After an outage, the request may arrive twice. See also extension.ErrUnreachable and extension.ErrBusy.
func (t *tcpTransport) Call(ctx context.Context, addr string, rank int, request []byte) ([]byte, error) {
	dial := func() (net.Conn, error) { return t.dialAny(ctx, addr) }
	for {
		response, err := t.CallOn(ctx, rank, request, dial)
		brokenByOutage := redial.IsUnreachable(err) && !errors.Is(err, extension.ErrUnreachable) // after the dial
		if !brokenByOutage || ctx.Err() != nil {
			return response, err
		}
	}
}

// dialAny returns an authenticated connection for Call. Any network will do for that, so the
// preferred one gets no extra time.
func (t *tcpTransport) dialAny(ctx context.Context, addr string) (net.Conn, error) {
	e, err := parseEndpoint(addr)
	candidates := t.candidates(e) // none if err is set
	if err != nil || len(candidates) == 0 {
		return nil, fmt.Errorf("%w: this host cannot dial %s", transport.ErrNotSupported, addr)
	}

	to := target{addrs: candidates, socketID: e.socketID, peer: &e, reportsBusy: true}
	winner, _, err := t.dialParallel(ctx, to, fallbackDelay)
	switch {
	case errors.Is(err, extension.ErrBusy): // whatever has happened at the other addresses
		err = extension.ErrBusy
	case isHostUnreachable(err):
		err = fmt.Errorf("%w: %w", extension.ErrUnreachable, err)
	}
	return winner.nc, err
}

// candidates returns the addresses of e that this host should dial, best first.
func (t *tcpTransport) candidates(e endpoint) []string {
	addrs := e.dialable(hostinfo.HostID())
	if len(addrs) == 0 && t.Identity().Loopback { // the IDs of one host differ if only some ranks can read /proc
		addrs = e.addrs()
	}
	addrs = withZones(addrs, t.Identity().RendezvousIP.Zone())
	return preferResponsive(addrs)
}

// isHostUnreachable reports whether an error from dialParallel suggests that the peer's host cannot
// be reached, rather than that its process is slow or gone.
func isHostUnreachable(err error) bool {
	if errors.Is(err, errAuthIncomplete) { // the host has answered at one address
		return false
	}
	return errors.Is(err, errNoResponse) || redial.IsUnreachable(err)
}

const (
	// fallbackDelay is how long to wait for a connection before also dialing the next address.
	fallbackDelay = 50 * time.Millisecond
	// preferredDelay replaces fallbackDelay for the first address of a connection that will carry data.
	// It outlasts one retransmission of a SYN or an ARP request, which comes after a second (RFC 6298).
	// Otherwise one lost packet would move the connection to a slower network for the rest of the job.
	preferredDelay = 1500 * time.Millisecond
	// authFallbackDelay replaces fallbackDelay once an address has connected. It is long because
	// the peer needs CPU time to authenticate.
	authFallbackDelay = 3 * time.Second
	// busyDelay is the pause before dialing a busy process again. It is short, because a connection must be waiting at
	// the moment at which that process gets to accept one.
	busyDelay = 10 * time.Millisecond
)

var (
	// errNoResponse means that the connection was neither accepted nor refused.
	errNoResponse     = errors.New("no response")
	errAuthIncomplete = errors.New("connected, but authentication did not complete")
)

// A target is a listening socket to connect to.
type target struct {
	addrs    []string // best first
	socketID uint64
	from     string // a local network whose address should be the source, or ""; see sourceFor

	peer *endpoint // the source of addrs, for the advice about NAT; may be nil

	// reportsBusy makes the dial fail with extension.ErrBusy instead of waiting for a process that cannot run goroutines.
	reportsBusy bool
}

// dialPreferred is like dialParallel, but uses a later address only if the first one fails or stays
// silent for preferredDelay. It logs and records such a fallback.
func (t *tcpTransport) dialPreferred(ctx context.Context, to target) (dialResult, error) {
	headStart := preferredDelay
	if timeout := t.Identity().PeerTimeout; timeout > 0 { // leave time for the other addresses
		headStart = min(headStart, timeout/2)
	}

	winner, failed, err := t.dialParallel(ctx, to, headStart)
	if err == nil && winner.addr != to.addrs[0] && winner.retried {
		// Even the winner's first request went unanswered, so an outage has probably hit all networks. Chance has
		// then decided which was the first to answer. Dial again, so that the preferred address gets a fair chance.
		winner.nc.Close()
		winner, failed, err = t.dialParallel(ctx, to, headStart)
	}
	if err != nil {
		return dialResult{}, err
	}

	if winner.addr != to.addrs[0] {
		t.logFallback(winner.addr, failed.withFirewallAdvice())
	}
	recordDialOutcome(winner.addr, failed.unresponsive())
	return winner, nil
}

// dialParallel dials the addresses of to in a dialRace, and returns the first connection that authenticates and
// has the right socket ID. The second address is dialed after headStart. failed lists the attempts that did not
// succeed, including those that were still connecting when the winner was found.
func (t *tcpTransport) dialParallel(ctx context.Context, to target, headStart time.Duration) (
	winner dialResult, failed dialErrors, err error,
) {
	raceCtx, cancel := context.WithCancel(ctx)
	defer cancel()

	race := dialRace{
		t:         t,
		target:    to,
		headStart: headStart,
		delays:    make(chan time.Duration, len(to.addrs)),
		results:   make(chan dialResult, len(to.addrs)),
	}
	winner, ok := race.run(raceCtx)
	cancel()
	race.awaitLosers()
	if !ok {
		return dialResult{}, nil, classify(ctx, t.withAdvice(to, race.failed))
	}
	return winner, race.failed, nil
}

// withAdvice returns failed, the attempts to connect to a target, with the advice that fits them.
func (t *tcpTransport) withAdvice(to target, failed dialErrors) error {
	if to.peer != nil {
		advice := t.natAdvice(*to.peer, failed)
		sharesRouter := to.peer.seen.IsValid() && to.peer.seen == t.store.Seen
		switch {
		case advice != "" && sharesRouter: // the two hosts may well be on one network, with no NAT between them
			return fmt.Errorf("%w (%s)", failed.withFirewallAdvice(), advice)
		case advice != "":
			return fmt.Errorf("%w (%s)", failed, advice)
		}
	}
	return failed.withFirewallAdvice()
}

// classify wraps failed, the error of a dial, together with the context's cause if ctx is done, or with
// ErrPeerLost if the peer has exited or is unreachable.
func classify(ctx context.Context, failed error) error {
	deadline, hasDeadline := ctx.Deadline()
	if hasDeadline && !time.Now().Before(deadline) {
		<-ctx.Done() // the dialer's own timer can fire just before the context's
	}

	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("%w: %w", context.Cause(ctx), failed)
	case auth.IsRejection(failed): // then it is irrelevant that another address is unreachable
		return failed
	case errors.Is(failed, transport.ErrPeerLost): // from Authenticate; do not add it twice
		return failed
	case stream.IsPeerGone(failed) || errors.Is(failed, errNoResponse):
		return fmt.Errorf("%w: %w", transport.ErrPeerLost, failed)
	}
	return failed
}

// logFallback logs the first time that this transport uses an address other than a peer's best.
func (t *tcpTransport) logFallback(addr string, cause error) {
	if logged := t.loggedFallback.Swap(true); logged {
		return
	}
	t.Identity().Logger.Info("tcp: cannot use a peer's preferred address, falling back to "+addr, "cause", cause)
}

// connectSocket opens a TCP connection from source, or from any address if that is nil. Whenever the network
// reports that the host is unreachable, it tries again if mayRetry says so. When ctx is done, it returns the latest
// such report, or else errNoResponse.
func connectSocket(ctx context.Context, source net.Addr, addr string, mayRetry func() bool) (net.Conn, error) {
	silence := errNoResponse
	for ctx.Err() == nil {
		nc, err := redial.Dial(ctx, net.Dialer{LocalAddr: source, KeepAlive: -1}, addr) // see limitSilence
		if err == nil {
			return nc, nil
		}

		if op, ok := errors.AsType[*net.OpError](err); ok {
			err = op.Err // without the address, which dialErrors adds
		}
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			err = explainUnavailableAddr(ctx, source, addr, err)
		}
		switch {
		case ctx.Err() != nil, os.IsTimeout(err): // the kernel gives up after about two minutes
		case redial.IsUnreachable(err) && mayRetry():
			silence = err
			sleep.For(ctx, redial.Interval)
		default:
			return nil, err
		}
	}
	return nil, silence
}

// explainUnavailableAddr returns the error for a connection from source to addr that has failed with err, which
// is EADDRNOTAVAIL. The result wraps that errno only if this host has run out of ports.
//
// The kernel also reports EADDRNOTAVAIL if the host has no source address, for example while an interface is
// down, or for an IPv6 peer of a host without IPv6. That case is reported like a missing route. Connecting a
// UDP socket tells the two cases apart without sending anything, because it needs the same source address but
// no TCP port.
func explainUnavailableAddr(ctx context.Context, source net.Addr, addr string, err error) error {
	var dialer net.Dialer
	if local, ok := source.(*net.TCPAddr); ok {
		dialer.LocalAddr = &net.UDPAddr{IP: local.IP, Zone: local.Zone}
	}
	socket, udpErr := dialer.DialContext(ctx, "udp", addr)
	if udpErr == nil {
		socket.Close()
	}

	if errors.Is(udpErr, syscall.EADDRNOTAVAIL) || redial.IsUnreachable(udpErr) {
		return fmt.Errorf("%w (this host has no address from which to connect)", syscall.ENETUNREACH)
	}
	return fmt.Errorf("%w (this host is out of ephemeral ports; widen net.ipv4.ip_local_port_range, "+
		"or set RINGO_CONNS=1 to open fewer connections)", err)
}

// probeHost implements stream.Config.Probe. A TCP handshake uses only small packets and a new port, so this tells
// an unreachable host from an MTU black hole, or a firewall that has forgotten a connection.
func probeHost(ctx context.Context, addr string) stream.ProbeResult {
	start := time.Now()
	nc, err := connectSocket(ctx, nil, addr, func() bool { return true })
	if err == nil {
		nc.Close()
	}

	answered := err == nil || errors.Is(err, syscall.ECONNREFUSED)
	switch {
	case ctx.Err() != nil:
		return stream.Unanswered
	case answered && time.Since(start) < redial.Interval:
		return stream.AnsweredAtOnce
	default: // a local error, such as a lack of descriptors, is evidence of nothing
		return stream.AnsweredLate
	}
}

// dialResult is the outcome of dialing one address.
type dialResult struct {
	addr    string
	nc      net.Conn
	retried bool // the host has not answered the first request for nc
	err     error
}

// A dialRace dials the addresses of one peer as in Happy Eyeballs (RFC 8305). Each attempt has a
// goroutine. The first to authenticate wins.
//
// One timer starts the attempts, in the order of the addresses. The second attempt starts headStart after the
// first, and each further one fallbackDelay after the previous one. If an attempt connects, the next one is
// postponed by authFallbackDelay, to give it time to authenticate. If an attempt fails, or learns that its
// address is unreachable, the next one starts at once.
type dialRace struct {
	t *tcpTransport
	target
	headStart time.Duration

	delays  chan time.Duration // new settings of the timer; see tryNextAfter
	results chan dialResult    // has room for all attempts

	preferredFailed atomic.Bool // the attempt for the first address has failed

	started int // attempts started
	running int // attempts whose result has not been received
	failed  dialErrors
}

// run starts attempts until one succeeds, all have failed or ctx is done. Afterward, the caller must
// cancel ctx and call awaitLosers.
func (r *dialRace) run(ctx context.Context) (winner dialResult, ok bool) {
	// Start the first attempt even if ctx is done, so that the error includes an address.
	r.startNext(ctx)
	next := time.NewTimer(r.headStart)
	defer next.Stop()

	for len(r.failed) < len(r.addrs) && ctx.Err() == nil {
		select {
		case <-next.C:
			if r.started < len(r.addrs) {
				next.Reset(fallbackDelay)
				r.startNext(ctx)
			}
		case delay := <-r.delays:
			next.Reset(delay)
		case result := <-r.results:
			r.running--
			if result.err == nil {
				return result, true
			}
			r.failed = append(r.failed, result)
			if errors.Is(result.err, extension.ErrBusy) { // the other addresses lead to the same process
				return dialResult{}, false
			}
			if result.addr == r.addrs[0] {
				r.preferredFailed.Store(true)
			}
			next.Reset(0)
		case <-ctx.Done():
		}
	}
	return dialResult{}, false
}

// startNext starts the attempt for the next address.
func (r *dialRace) startNext(ctx context.Context) {
	addr := r.addrs[r.started]
	r.started++
	r.running++
	go func() { r.results <- r.attempt(ctx, addr) }()
}

// attempt connects to addr and authenticates. It times out only if the peer's host is silent. A peer whose host
// answers may take any time, because its process may be starved of CPU.
func (r *dialRace) attempt(ctx context.Context, addr string) dialResult {
	limit := dialLimit(r.t.Identity().PeerTimeout)
	restarts := limit / handshakeSilence // together, they last for the limit
	start := time.Now()
	for {
		connecting, cancel := runclock.WithTimeout(ctx, limit, errNoResponse)
		nc, err := connectSocket(connecting, sourceFor(addr, r.from), addr, r.handleUnreachable)
		cancel()
		if err != nil {
			return dialResult{addr: addr, err: err}
		}
		retried := time.Since(start) >= redial.Interval
		r.tryNextAfter(authFallbackDelay)

		limitSilence(nc, handshakeSilence)
		secured, err := r.t.Authenticate(ctx, nc, r.socketID)
		switch {
		case err == nil:
			return dialResult{addr: addr, nc: secured, retried: retried}
		case ctx.Err() != nil:
			return dialResult{addr: addr, err: errAuthIncomplete}
		case errors.Is(err, extension.ErrBusy) && !r.reportsBusy:
			if !sleep.For(ctx, busyDelay) {
				return dialResult{addr: addr, err: errAuthIncomplete}
			}
			start = time.Now()
		case redial.IsUnreachable(err) && restarts > 0:
			restarts--
		default:
			return dialResult{addr: addr, err: err}
		}
	}
}

// handleUnreachable is called by an attempt whose address is unreachable. It starts the next attempt, and
// reports whether the caller should keep trying, in case an outage ends. The caller should not if the preferred
// address has already failed, for example with a refusal. Many hosts have an address that is never reachable,
// and waiting for it would only delay that error.
func (r *dialRace) handleUnreachable() (mayRetry bool) {
	r.tryNextAfter(0)
	return !r.preferredFailed.Load()
}

// tryNextAfter asks the run method to start the next attempt after delay. It does not block, because run may
// have returned.
func (r *dialRace) tryNextAfter(delay time.Duration) {
	select {
	case r.delays <- delay:
	default:
	}
}

// awaitLosers waits for the attempts that are still running, and closes those that succeed too late.
func (r *dialRace) awaitLosers() {
	for range r.running {
		result := <-r.results
		if result.err == nil {
			result.nc.Close()
		} else {
			r.failed = append(r.failed, result)
		}
	}
}

// dialErrors is an error that lists failed attempts.
type dialErrors []dialResult

// unresponsive returns the addresses that did not respond.
func (failed dialErrors) unresponsive() []string {
	var addrs []string
	for _, attempt := range failed {
		if attempt.err == errNoResponse {
			addrs = append(addrs, attempt.addr)
		}
	}
	return addrs
}

// withFirewallAdvice returns failed, with advice if a firewall may have caused it.
func (failed dialErrors) withFirewallAdvice() error {
	mayBeFirewall := errors.Is(failed, errNoResponse) || errors.Is(failed, syscall.EHOSTUNREACH)
	if mayBeFirewall {
		return fmt.Errorf("%w (if a firewall blocks this port, set RINGO_PORTS to an open range; "+
			"if it limits the number of connections, set RINGO_CONNS=1; "+
			"if this network does not connect the hosts, set RINGO_NETWORK)", failed)
	}
	return failed
}

// lackResources reports whether an attempt has failed because this host is out of descriptors or ports.
func (failed dialErrors) lackResources() bool {
	return errors.Is(failed, syscall.EMFILE) || errors.Is(failed, syscall.ENFILE) || errors.Is(failed, syscall.EADDRNOTAVAIL)
}

func (failed dialErrors) Error() string {
	var b strings.Builder
	for i, attempt := range failed {
		if i > 0 {
			b.WriteString("; ")
		}
		fmt.Fprintf(&b, "%s: %v", attempt.addr, attempt.err)
	}
	return b.String()
}

// Unwrap returns the attempts' errors.
func (failed dialErrors) Unwrap() []error {
	var errs []error
	for _, attempt := range failed {
		errs = append(errs, attempt.err)
	}
	return errs
}
