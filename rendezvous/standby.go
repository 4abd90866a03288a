package rendezvous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
)

// Standby is a standby store server for failover. It listens from creation, so clients that detect
// the failure first wait in the accept queue until [Standby.Serve] is called.
type Standby struct {
	launch   Launch
	listener net.Listener
	served   bool
}

// NewStandby listens on a free port that the other ranks of l's job can reach.
func NewStandby(ctx context.Context, l Launch) (*Standby, error) {
	localSize := cmp.Or(l.LocalSize, l.WorldSize)
	listener, err := listen(ctx, l, localSize+min(localSize, 4)) // at most 4 standbys per host
	if err != nil {
		return nil, fmt.Errorf("rendezvous: listen as a standby server: %w", err)
	}
	return &Standby{launch: l, listener: listener}, nil
}

// Addrs returns the "host:port" addresses that other ranks pass to [DialStandby].
func (s *Standby) Addrs() []string {
	if s.launch.SingleHost() {
		return []string{s.listener.Addr().String()}
	}
	_, port, _ := net.SplitHostPort(s.listener.Addr().String()) // always well-formed
	all := localAddrs(port)
	return all[:max(1, len(all)-1)] // omit loopback unless it is the only address
}

// Close closes the listener. It has no effect after Serve.
func (s *Standby) Close() error {
	if s.served {
		return nil
	}
	return s.listener.Close()
}

// Serve starts an empty store and connects to it. The returned Handle owns the listener.
func (s *Standby) Serve(ctx context.Context, token []byte, log *slog.Logger) (*Handle, error) {
	o := newOpener(s.launch, log)
	o.client.Token = token
	s.served = true
	m := &Handle{Token: token, IsServer: true, server: ServeListener(s.listener, o.config(token))}
	var err error
	if m.Store, err = Dial(ctx, m.server.Addr(), o.client); err != nil {
		return nil, m.server.fail(err)
	}
	return m, nil
}

// ErrNoFailover indicates that a standby is alive but has not taken over. The original store is
// presumably still running, and only this process has lost its connection.
var ErrNoFailover = errors.New("standby has not taken over: this process is cut off from a running store")

// DialStandby connects to a standby, trying all addrs in parallel. It waits up to 15 s for the
// standby to take over, then returns [ErrNoFailover]. Other errors mean that the standby has exited
// or is unreachable.
func DialStandby(ctx context.Context, l Launch, token []byte, addrs []string) (*Handle, error) {
	o := newOpener(l, nil)
	o.client.Token = token
	s := storeDialer{ClientConfig: o.client, name: "the standby's address"}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan attempt)
	for _, addr := range addrs {
		go func() { results <- s.try(ctx, endpoint{addr: addr, token: token}) }()
	}
	var first *client
	var errs []error
	for range addrs {
		switch a := <-results; {
		case a.err == nil && first == nil:
			first = newClient(a.conn, a.endpoint.addr, a.server, defaultHeartbeatTimeout)
			cancel()
		case a.err == nil:
			a.conn.Close()
		case !isDialError(a.err) && !isPeerClosed(a.err) && ctx.Err() == nil:
			errs = append(errs, fmt.Errorf("%w: %w", ErrNoFailover, a.err))
		default:
			errs = append(errs, a.err)
		}
	}
	if first == nil {
		return nil, errors.Join(append(errs, ctx.Err())...)
	}
	return &Handle{Store: first, Token: token}, nil
}

// isDialError reports whether err occurred while establishing the TCP connection.
func isDialError(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}
