//go:build unix

package tcp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Dial connects to the rank whose listener has the address addr. It tries that rank's IP addresses
// in order of preference and returns once the peer has accepted the connection or ctx is done.
func (t *tcpTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	e, err := parseEndpoint(addr)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%w: %w", transport.ErrInvalid, err))
	}
	candidates := t.candidates(e)
	if len(candidates) == 0 {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf(
			"%w: peer is on another host but listens on loopback only (%s); "+
				"set its Listen or Advertise address to one that this host can reach", transport.ErrPeerLost, addr))
	}

	nc, err := t.dialPreferred(ctx, candidates, e.socketID)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
	}
	c, err := t.Connect(ctx, nc, peer)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
	}
	return c, nil
}

// Call sends a request of the control channel to the rank that listens at addr, and returns its response.
func (t *tcpTransport) Call(ctx context.Context, addr string, rank int, request []byte) ([]byte, error) {
	return t.CallOn(ctx, rank, request, func() (net.Conn, error) { return t.dialAny(ctx, addr) })
}

// dialAny returns an authenticated connection for Call. Any network will do for that, so the
// preferred one gets no extra time.
func (t *tcpTransport) dialAny(ctx context.Context, addr string) (net.Conn, error) {
	e, err := parseEndpoint(addr)
	candidates := t.candidates(e) // none if err is set
	if err != nil || len(candidates) == 0 {
		return nil, fmt.Errorf("%w: this host cannot dial %s", transport.ErrNotSupported, addr)
	}

	winner, _, err := t.dialParallel(ctx, candidates, e.socketID, fallbackDelay)
	if isHostUnreachable(err) {
		err = fmt.Errorf("%w: %w", extension.ErrUnreachable, err)
	}
	return winner.nc, err
}

// candidates returns the addresses of e that this host should dial, best first.
func (t *tcpTransport) candidates(e endpoint) []string {
	addrs := e.dialable(stream.HostID())
	if len(addrs) == 0 && t.Identity().Loopback { // the IDs of one host differ if only some ranks can read /proc
		addrs = e.addrs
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
	return errors.Is(err, errNoResponse) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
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
)

var (
	// errNoResponse means that the connection was neither accepted nor refused.
	errNoResponse     = errors.New("no response")
	errAuthIncomplete = errors.New("connected, but authentication did not complete")
)

// dialPreferred is like dialParallel, but uses a later address only if the first one fails or stays
// silent for preferredDelay. It logs and records such a fallback.
func (t *tcpTransport) dialPreferred(ctx context.Context, addrs []string, socketID uint64) (net.Conn, error) {
	headStart := preferredDelay
	if timeout := t.Identity().PeerTimeout; timeout > 0 { // leave time for the other addresses
		headStart = min(headStart, timeout/2)
	}

	winner, failed, err := t.dialParallel(ctx, addrs, socketID, headStart)
	if err != nil {
		return nil, err
	}

	if winner.addr != addrs[0] {
		t.logFallback(winner.addr, failed)
	}
	recordDialOutcome(winner.addr, failed.unresponsive())
	return winner.nc, nil
}

// dialParallel returns the first connection to one of addrs that authenticates with the given socket
// ID. The second attempt starts after headStart. failed includes the attempts that were still connecting
// when the winner canceled them.
func (t *tcpTransport) dialParallel(ctx context.Context, addrs []string, socketID uint64, headStart time.Duration) (
	winner dialResult, failed dialErrors, err error,
) {
	raceCtx, cancel := context.WithCancel(ctx)
	defer cancel()

	race := dialRace{
		t:         t,
		addrs:     addrs,
		socketID:  socketID,
		headStart: headStart,
		connected: make(chan struct{}, len(addrs)),
		results:   make(chan dialResult, len(addrs)),
	}
	winner, ok := race.run(raceCtx)
	cancel()
	race.awaitLosers()
	if !ok {
		return dialResult{}, nil, race.failed.classify(ctx)
	}
	return winner, race.failed, nil
}

// logFallback logs the first time that this transport uses an address other than a peer's best.
func (t *tcpTransport) logFallback(addr string, cause dialErrors) {
	if logged := t.loggedFallback.Swap(true); logged {
		return
	}
	t.Identity().Logger.Info("tcp: cannot use a peer's preferred address, falling back to "+addr, "cause", cause)
}

// dialOne connects to addr and authenticates. It signals connected between the two steps.
func (t *tcpTransport) dialOne(ctx context.Context, addr string, socketID uint64, connected chan<- struct{}) dialResult {
	nc, err := connectSocket(ctx, addr, t.Identity().PeerTimeout)
	if err != nil {
		return dialResult{addr: addr, err: err}
	}
	connected <- struct{}{}

	secured, err := t.Authenticate(ctx, nc, socketID)
	switch {
	case err == nil:
		return dialResult{addr: addr, nc: secured}
	case ctx.Err() != nil:
		return dialResult{addr: addr, err: errAuthIncomplete}
	}
	return dialResult{addr: addr, err: err}
}

// connectSocket opens a TCP connection. It returns errNoResponse after timeout or when ctx is done.
func connectSocket(ctx context.Context, addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := runclock.WithTimeout(ctx, timeout, errNoResponse)
	defer cancel()

	dialer := net.Dialer{KeepAliveConfig: keepAlive(timeout)} // detects a host that fails during the handshake
	nc, err := dialer.DialContext(ctx, "tcp", addr)
	for errors.Is(err, syscall.ETIMEDOUT) { // the kernel gives up after about two minutes
		nc, err = dialer.DialContext(ctx, "tcp", addr)
	}
	if err == nil {
		return nc, nil
	}

	op, isOpError := errors.AsType[*net.OpError](err)
	switch {
	case ctx.Err() != nil:
		return nil, errNoResponse
	case !isOpError:
		return nil, err
	case op.Timeout():
		return nil, errNoResponse
	}
	return nil, op.Err // without the address, which dialErrors adds
}

// dialResult is the outcome of dialing one address.
type dialResult struct {
	addr string
	nc   net.Conn
	err  error
}

// A dialRace dials the addresses of one peer as in Happy Eyeballs (RFC 8305). Each attempt has a
// goroutine, which reports its transitions on the channels:
//
//	connecting -- connected --> authenticating -- results --> the winner, if it is the first
//	    +------------- results -------+---------------------> failed
//
// One timer starts the attempts in order. Starting the first sets it to headStart and any other to
// fallbackDelay, a connection sets it to authFallbackDelay, and a failure makes it fire at once.
type dialRace struct {
	t         *tcpTransport
	addrs     []string
	socketID  uint64
	headStart time.Duration

	// Both channels have room for all attempts, which therefore never block.
	connected chan struct{}
	results   chan dialResult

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
		case <-r.connected:
			next.Reset(authFallbackDelay)
		case result := <-r.results:
			r.running--
			if result.err == nil {
				return result, true
			}
			r.failed = append(r.failed, result)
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
	go func() { r.results <- r.t.dialOne(ctx, addr, r.socketID, r.connected) }()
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

// classify wraps failed together with the context's cause if ctx is done, or with ErrPeerLost if the
// peer has exited or is unreachable.
func (failed dialErrors) classify(ctx context.Context) error {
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

func (failed dialErrors) Error() string {
	var b strings.Builder
	for i, attempt := range failed {
		if i > 0 {
			b.WriteString("; ")
		}
		fmt.Fprintf(&b, "%s: %v", attempt.addr, attempt.err)
	}

	if len(failed.unresponsive()) > 0 {
		b.WriteString(" (if a firewall blocks this port, set RINGO_PORTS to an open range; " +
			"if this network does not connect the hosts, set RINGO_NETWORK)")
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
