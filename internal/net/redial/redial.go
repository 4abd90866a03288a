// Package redial opens TCP connections as soon as the network allows.
package redial

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"
)

// Interval is the time between two connection requests to a host that does not answer.
const Interval = 500 * time.Millisecond

// Dial is like dialer.DialContext for TCP, but sends a connection request every Interval. The kernel alone
// doubles the pause after each unanswered request (RFC 6298, section 5.5), so it could still be pausing long
// after an outage has ended.
//
// The first attempt stays open throughout, because a round trip may take longer than Interval. In addition,
// Dial makes a new attempt in every Interval, and abandons it when that Interval ends.
//
// If a router, a firewall or a route that discards packets rejects the request, the error satisfies
// [IsUnreachable]. On Linux, syscall.ECONNREFUSED therefore always means a TCP reset, as from a host on which
// nothing listens at the port.
func Dial(ctx context.Context, dialer net.Dialer, addr string) (net.Conn, error) {
	return race(ctx, func(ctx context.Context) (net.Conn, error) { return dialOnce(ctx, dialer, addr) })
}

// dialOnce makes one attempt of Dial.
func dialOnce(ctx context.Context, dialer net.Dialer, addr string) (net.Conn, error) {
	var sockets socketCopies
	defer sockets.close()
	control := dialer.Control
	dialer.Control = func(network, address string, raw syscall.RawConn) error {
		if err := sockets.add(address, raw); err != nil || control == nil {
			return err
		}
		return control(network, address, raw)
	}

	conn, err := dialer.DialContext(ctx, "tcp", addr)
	op, failed := errors.AsType[*net.OpError](err)
	if !failed {
		return conn, err
	}

	// Linux returns EINVAL for a route of the type "blackhole", and EACCES for one of the type "prohibit".
	discarded := errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EACCES)
	switch {
	case discarded:
		op.Err = fmt.Errorf("%w (%w)", syscall.EHOSTUNREACH, op.Err)
	case errors.Is(err, syscall.ECONNREFUSED) && sockets.receivedNothing(op.Addr.String()):
		op.Err = fmt.Errorf("%w (connection refused by a firewall)", syscall.EHOSTUNREACH)
	}
	return nil, op
}

// An answer is a connection or a refusal. It is zero if there was neither.
type answer struct {
	conn    net.Conn
	refusal error
}

// race implements Dial for any kind of attempt.
func race(ctx context.Context, attempt func(context.Context) (net.Conn, error)) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	retried := make(chan answer, 1)
	retries := time.AfterFunc(Interval, func() {
		retried <- retry(ctx, attempt)
		cancel()
	})

	first, err := attempt(ctx)
	if neverRetried := retries.Stop(); neverRetried {
		return first, err
	}

	cancel()
	later := <-retried
	if err != nil && later != (answer{}) {
		return later.conn, later.refusal
	}
	if later.conn != nil { // both have succeeded
		later.conn.Close()
	}
	return first, err
}

// retry makes one attempt per Interval until the host answers or ctx is done. Other errors, such as a lack of
// descriptors for a second socket, must not end the first attempt.
func retry(ctx context.Context, attempt func(context.Context) (net.Conn, error)) answer {
	for ctx.Err() == nil {
		interval, cancel := context.WithTimeout(ctx, Interval)
		conn, err := attempt(interval)
		if err == nil || errors.Is(err, syscall.ECONNREFUSED) {
			cancel()
			return answer{conn: conn, refusal: err}
		}

		<-interval.Done()
		cancel()
	}
	return answer{}
}

// unreachable lists the errors of IsUnreachable.
var unreachable = []error{syscall.ETIMEDOUT, syscall.EHOSTUNREACH, syscall.EHOSTDOWN, syscall.ENETUNREACH, syscall.ENETDOWN}

// IsUnreachable reports whether err means that packets do not get through. Such a condition may be temporary,
// and does not tell whether the process at the other end is alive.
func IsUnreachable(err error) bool {
	return slices.ContainsFunc(unreachable, func(target error) bool { return errors.Is(err, target) })
}
