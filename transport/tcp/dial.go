//go:build unix

package tcp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Dial connects to the rank whose listener has the address addr. It tries that rank's IP addresses
// in order of preference and returns once the peer has accepted the connection or ctx is done.
func (t *Transport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	ep, err := parseEndpoint(addr)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%w: %w", transport.ErrInvalid, err))
	}
	candidates := withZones(ep.dialable(stream.HostID()), t.Identity().RendezvousIP.Zone())
	if len(candidates) == 0 {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf(
			"%w: peer is on another host but listens on loopback only (%s); "+
				"set its Listen or Advertise address to one that this host can reach", transport.ErrPeerLost, addr))
	}
	nc, err := t.dialParallel(ctx, preferResponsive(candidates), ep.socketID)
	if err == nil {
		var c transport.Conn
		if c, err = t.Connect(ctx, nc, peer); err == nil {
			return c, nil
		}
	}
	return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
}

// Ping implements [transport.Pinger].
func (t *Transport) Ping(ctx context.Context, addr string, rank int) error {
	ep, err := parseEndpoint(addr)
	candidates := withZones(ep.dialable(stream.HostID()), t.Identity().RendezvousIP.Zone())
	if err != nil || len(candidates) == 0 {
		return t.OpError("ping", rank, fmt.Errorf("%w: this host cannot dial %s", transport.ErrNotSupported, addr))
	}
	nc, err := t.dialParallel(ctx, preferResponsive(candidates), ep.socketID)
	if !errors.Is(err, errAuthIncomplete) &&
		(errors.Is(err, errNoResponse) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)) {
		err = fmt.Errorf("%w: %w", transport.ErrUnreachable, err)
	}
	return t.SendPing(ctx, rank, nc, err)
}

const (
	// fallbackDelay is how long to wait for a connection before also dialing the next address.
	fallbackDelay = 50 * time.Millisecond
	// authFallbackDelay replaces fallbackDelay once an address has connected. It is long because
	// the peer needs CPU time to authenticate.
	authFallbackDelay = 3 * time.Second
)

// dialResult is the outcome of dialing one address.
type dialResult struct {
	addr string
	nc   net.Conn
	err  error
}

var (
	// errNoResponse means that the connection was neither accepted nor refused.
	errNoResponse     = errors.New("no response")
	errAuthIncomplete = errors.New("connected, but authentication did not complete")
)

// dialParallel returns the first connection to one of addrs that authenticates with the given
// socket ID. As in Happy Eyeballs (RFC 8305), addresses are dialed in order, and the next attempt
// starts when the previous one fails or is slow.
func (t *Transport) dialParallel(ctx context.Context, addrs []string, socketID uint64) (net.Conn, error) {
	dialCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	connected, results := make(chan struct{}, len(addrs)), make(chan dialResult, len(addrs))
	next := time.NewTimer(0)
	defer next.Stop()
	var result dialResult
	var failed dialErrors
	dialed, running := 0, 0
	for result.nc == nil && len(failed) < len(addrs) && dialCtx.Err() == nil {
		select {
		case <-next.C:
			if dialed < len(addrs) {
				addr := addrs[dialed]
				go func() { results <- t.dialOne(dialCtx, addr, socketID, connected) }()
				dialed++
				running++
				next.Reset(fallbackDelay)
			}
		case <-connected:
			next.Reset(authFallbackDelay)
		case result = <-results:
			if running--; result.err != nil {
				failed = append(failed, result)
				next.Reset(0)
			}
		case <-dialCtx.Done():
		}
	}
	cancel()
	for ; running > 0; running-- {
		if a := <-results; a.err == nil {
			a.nc.Close()
		} else {
			failed = append(failed, a)
		}
	}
	if result.nc == nil {
		return nil, failed.classify(ctx)
	}
	if result.addr != addrs[0] && !t.loggedFallback.Swap(true) {
		t.Identity().Logger.Info("tcp: cannot use a peer's preferred address, falling back to "+result.addr, "cause", failed)
	}
	recordDialOutcome(result.addr, failed.unresponsive())
	return result.nc, nil
}

// dialOne connects to addr and authenticates. It signals connected between the two steps.
func (t *Transport) dialOne(ctx context.Context, addr string, socketID uint64, connected chan<- struct{}) dialResult {
	timeout := t.Identity().PeerTimeout
	dialCtx, cancel := runclock.WithTimeout(ctx, timeout, errNoResponse)
	defer cancel()
	d := net.Dialer{KeepAliveConfig: keepAlive(timeout)} // detects a host that fails during the handshake
	nc, err := d.DialContext(dialCtx, "tcp", addr)
	for errors.Is(err, syscall.ETIMEDOUT) { // the kernel gives up after about two minutes
		nc, err = d.DialContext(dialCtx, "tcp", addr)
	}
	var op *net.OpError
	if err != nil {
		switch {
		case dialCtx.Err() != nil || errors.As(err, &op) && op.Timeout():
			err = errNoResponse
		case op != nil:
			err = op.Err // dialErrors adds the address
		}
		return dialResult{addr: addr, err: err}
	}
	connected <- struct{}{}
	if nc, err = t.Authenticate(ctx, nc, socketID); err != nil {
		if ctx.Err() != nil {
			err = errAuthIncomplete
		}
		return dialResult{addr: addr, err: err}
	}
	return dialResult{addr: addr, nc: nc}
}

// dialErrors is an error that lists failed attempts.
type dialErrors []dialResult

// unresponsive returns the addresses that did not respond.
func (fs dialErrors) unresponsive() (addrs []string) {
	for _, f := range fs {
		if f.err == errNoResponse {
			addrs = append(addrs, f.addr)
		}
	}
	return addrs
}

// classify wraps fs together with the context's cause if ctx is done, or with ErrPeerLost if the peer
// has exited or is unreachable.
func (fs dialErrors) classify(ctx context.Context) error {
	if end, ok := ctx.Deadline(); ok && !time.Now().Before(end) {
		<-ctx.Done() // the dialer's own timer can fire just before the context's
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", context.Cause(ctx), fs)
	}
	// An unreachable address is irrelevant if the peer rejected this rank at another one.
	if !auth.IsRejection(fs) && !errors.Is(fs, transport.ErrPeerLost) && (stream.IsPeerGone(fs) || errors.Is(fs, errNoResponse)) {
		return fmt.Errorf("%w: %w", transport.ErrPeerLost, fs)
	}
	return fs
}

func (fs dialErrors) Error() string {
	var b strings.Builder
	for i, f := range fs {
		if i > 0 {
			b.WriteString("; ")
		}
		fmt.Fprintf(&b, "%s: %v", f.addr, f.err)
	}
	if len(fs.unresponsive()) > 0 {
		b.WriteString(" (if a firewall blocks this port, set RINGO_PORTS to an open range; " +
			"if this network does not connect the hosts, set RINGO_NETWORK)")
	}
	return b.String()
}

// Unwrap returns the attempts' errors.
func (fs dialErrors) Unwrap() (errs []error) {
	for _, f := range fs {
		errs = append(errs, f.err)
	}
	return errs
}

// unresponsiveNetworks counts, per network, the dials that got no response although the peer was
// reachable at another address. A network is demoted only after two failures, since one may be due
// to packet loss.
var unresponsiveNetworks = struct {
	sync.Mutex
	counts map[netip.Prefix]int
}{counts: map[netip.Prefix]int{}}

// recordDialOutcome updates unresponsiveNetworks after a successful dial.
func recordDialOutcome(answered string, unresponsive []string) {
	unresponsiveNetworks.Lock()
	defer unresponsiveNetworks.Unlock()
	for _, addr := range unresponsive {
		unresponsiveNetworks.counts[networkOf(addr)]++
	}
	delete(unresponsiveNetworks.counts, networkOf(answered))
}

// preferResponsive returns addrs with the addresses on demoted networks moved to the end.
func preferResponsive(addrs []string) []string {
	unresponsiveNetworks.Lock()
	defer unresponsiveNetworks.Unlock()
	if len(unresponsiveNetworks.counts) == 0 {
		return addrs
	}
	var first, last []string
	for _, addr := range addrs {
		if unresponsiveNetworks.counts[networkOf(addr)] > 1 {
			last = append(last, addr)
		} else {
			first = append(first, addr)
		}
	}
	return append(first, last...)
}

// networkOf guesses the subnet of an address (/24 or /64). It returns the zero Prefix for a host
// name.
func networkOf(hostport string) netip.Prefix {
	a, err := netip.ParseAddrPort(hostport)
	if err != nil {
		return netip.Prefix{}
	}
	bits := 24
	if a.Addr().Is6() {
		bits = 64
	}
	p, _ := a.Addr().Prefix(bits) // cannot fail: bits is in range
	return p
}
