package tcp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"
)

const (
	// fallbackDelay is how long an address has to answer before the next is dialed as well.
	fallbackDelay = 50 * time.Millisecond
	// authFallbackDelay is how long a process that answers has to prove who it is until then. It may wait for a
	// processor.
	authFallbackDelay = 3 * time.Second
)

// dialResult is an address that is dialed.
type dialResult struct {
	addr string
	nc   net.Conn
	err  error
}

var (
	// errNoResponse is the end of an attempt to which nobody said anything, not even no.
	errNoResponse     = errors.New("no answer")
	errAuthIncomplete = errors.New("something answers, but has not proved yet that it belongs to the job")
)

// dialParallel connects to the first of addrs at which the process with that number proves itself. They are
// dialed in their order, the next when those before it have failed or are slow.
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
		return nil, failed.withContextErr(ctx)
	}
	recordDialOutcome(result.addr, failed.unresponsive())
	return result.nc, nil
}

// dialOne connects to one address. It tells answers when something listens there.
func (t *Transport) dialOne(ctx context.Context, addr string, socketID uint64, connected chan<- struct{}) dialResult {
	d := net.Dialer{Timeout: t.Identity().PeerTimeout}
	nc, err := d.DialContext(ctx, "tcp", addr)
	var op *net.OpError
	if err != nil {
		switch {
		case ctx.Err() != nil || errors.As(err, &op) && op.Timeout():
			err = errNoResponse
		case op != nil:
			err = op.Err // the rest is said already
		}
		return dialResult{addr: addr, err: err}
	}
	connected <- struct{}{}
	if err = t.Authenticate(ctx, nc, socketID); err != nil {
		if ctx.Err() != nil {
			err = errAuthIncomplete
		}
		return dialResult{addr: addr, err: err}
	}
	return dialResult{addr: addr, nc: nc}
}

// dialErrors are attempts that failed.
type dialErrors []dialResult

// unresponsive lists the addresses that did not answer.
func (fs dialErrors) unresponsive() (addrs []string) {
	for _, f := range fs {
		if f.err == errNoResponse {
			addrs = append(addrs, f.addr)
		}
	}
	return addrs
}

// withContextErr is the error of a Dial of which nothing came before the end of ctx.
func (fs dialErrors) withContextErr(ctx context.Context) error {
	if end, ok := ctx.Deadline(); ok && !time.Now().Before(end) {
		<-ctx.Done() // the dialer has a timer of its own, which may be the first to ring
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", context.Cause(ctx), fs)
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
		b.WriteString(" (a firewall that drops connections to this port? RINGO_PORTS has others taken; or a network that does not join the hosts? RINGO_NETWORK names the right one)")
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

// unresponsiveNetworks are those on which others did not answer this process while they did on another, and how
// often. Their addresses are dialed last from the second time on, since one answer may have been lost: so a dead network
// costs time twice.
var unresponsiveNetworks = struct {
	sync.Mutex
	counts map[netip.Prefix]int
}{counts: map[netip.Prefix]int{}}

// recordDialOutcome remembers that an address has answered, and that others have not.
func recordDialOutcome(answered string, unresponsive []string) {
	unresponsiveNetworks.Lock()
	defer unresponsiveNetworks.Unlock()
	for _, addr := range unresponsive {
		unresponsiveNetworks.counts[networkOf(addr)]++
	}
	delete(unresponsiveNetworks.counts, networkOf(answered))
}

// preferResponsive puts addresses on silent networks last.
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

// networkOf is the network on which an address probably is. Names have none.
func networkOf(hostport string) netip.Prefix {
	a, err := netip.ParseAddrPort(hostport)
	if err != nil {
		return netip.Prefix{}
	}
	bits := 24
	if a.Addr().Is6() {
		bits = 64
	}
	p, _ := a.Addr().Prefix(bits) // cannot fail: addresses have more bits
	return p
}
