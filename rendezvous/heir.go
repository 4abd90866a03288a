package rendezvous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
)

// Standby is a place at which this process can serve the job's store once the process that serves it now
// has died. It listens from the beginning: who comes before this process has noticed the death waits
// there.
type Standby struct {
	launch   Launch
	listener net.Listener
	served   bool
}

// NewStandby opens a place that the other processes of l's job can reach.
func NewStandby(ctx context.Context, l Launch) (*Standby, error) {
	localSize := cmp.Or(l.LocalSize, l.WorldSize)
	listener, err := listen(ctx, l, localSize+min(localSize, 4)) // heirs are few
	if err != nil {
		return nil, fmt.Errorf("rendezvous: a place for the next store: %w", err)
	}
	return &Standby{launch: l, listener: listener}, nil
}

// Addrs are the heir's addresses, each "host:port". Others give them to Follow.
func (h *Standby) Addrs() []string {
	if h.launch.SingleHost() {
		return []string{h.listener.Addr().String()}
	}
	_, port, _ := net.SplitHostPort(h.listener.Addr().String()) // cannot fail: a listener wrote it
	all := localAddrs(port)
	return all[:max(1, len(all)-1)] // loopback leads each host to itself
}

// Close gives the place up. After Serve it does nothing.
func (h *Standby) Close() error {
	if h.served {
		return nil
	}
	return h.listener.Close()
}

// Serve serves an empty store at the heir's place, which is the Meeting's from now on.
func (h *Standby) Serve(ctx context.Context, token []byte, log *slog.Logger) (*Handle, error) {
	o := newOpener(h.launch, log)
	o.client.Token = token
	h.served = true
	m := &Handle{Token: token, IsServer: true, server: ServeListener(h.listener, o.config(token))}
	var err error
	if m.Store, err = Dial(ctx, m.server.Addr(), o.client); err != nil {
		return nil, m.server.fail(err)
	}
	return m, nil
}

// ErrNoFailover says that a process that could serve the next store lives and does not: the others still have
// the one that this process has lost.
var ErrNoFailover = errors.New("the others still have the store that this process has lost")

// DialStandby opens the store of the heir with these addresses. It dials all of them at the same time and waits
// until the heir has noticed, too, that a new store is needed, for 15 s at most; then the error is ErrNoHeir.
// Other errors say that the heir has ended or cannot be reached.
func DialStandby(ctx context.Context, l Launch, token []byte, addrs []string) (*Handle, error) {
	o := newOpener(l, nil)
	o.client.Token = token
	s := storeDialer{ClientConfig: o.client, name: "the heir's place"}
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

// isDialError says that nobody listens where a connection was tried.
func isDialError(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}
