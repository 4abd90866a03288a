package rendezvous

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/connlimit"
)

// Dial connects to the Server at addr ("host:port", a name or an address of IPv4
// or IPv6); of a name with several addresses, all at the same time. It tries again
// while nobody answers there, because ranks start in any order, until ctx ends; the
// error then says for how long and what the last tries met. Where somebody else
// answers for 5 s, the error says who: *OtherJobError, auth.ErrToken,
// auth.ErrStranger or *auth.VersionError.
//
// The server and the client notice within about 10 s that the other does not run
// any more or cannot be reached, and at once that its process ended. Calls then get
// a *LostError.
func Dial(ctx context.Context, addr string, config ClientConfig) (Store, error) {
	host, port, err := net.SplitHostPort(addr)
	if err == nil {
		var number int
		number, err = net.LookupPort("tcp", port)
		port = fmt.Sprint(number)
	}
	if err != nil {
		return nil, fmt.Errorf("rendezvous: dial the store at %q: %w", addr, err)
	}
	names := resolver{host: host}
	s := storeDialer{ClientConfig: config, name: addr, endpoints: func(ctx context.Context) ([]endpoint, error) {
		all, err := names.addresses(ctx)
		endpoints := make([]endpoint, len(all))
		for i, a := range all {
			endpoints[i] = endpoint{addr: net.JoinHostPort(a, port), token: config.Token}
		}
		return endpoints, err
	}}
	c, err := s.run(ctx)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// resolver finds the addresses of a host, again and again: a container that was
// started again has another.
type resolver struct {
	host string

	mu         sync.Mutex
	found      []string
	err        error         // of the last time
	nextLookup time.Time     // when to ask the resolver next
	done       chan struct{} // closed when it has answered
}

// addresses are the last that were found. Only the first time it waits for the
// resolver.
func (l *resolver) addresses(ctx context.Context) ([]string, error) {
	if _, err := netip.ParseAddr(l.host); err == nil || l.host == "" {
		return []string{l.host}, nil
	}
	l.mu.Lock()
	if time.Now().After(l.nextLookup) {
		l.nextLookup = time.Now().Add(2 * time.Second)
		l.done = make(chan struct{})
		go l.resolve(ctx, l.done)
	}
	found, err, done := l.found, l.err, l.done
	l.mu.Unlock()
	if found != nil {
		return found, nil
	}
	select {
	case <-done:
	case <-ctx.Done():
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.found, l.err
}

func (l *resolver) resolve(ctx context.Context, done chan struct{}) {
	defer close(done)
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	found, err := net.DefaultResolver.LookupHost(ctx, l.host)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err = err; err == nil {
		l.found = found
	}
}

// LocalAddr is this machine's address on the network over which it reached s. It is
// the zero Addr where s is in this process, or was reached within this machine.
func LocalAddr(s Store) netip.Addr {
	switch s := s.(type) {
	case *Handle:
		if s.localAddr.IsValid() {
			return s.localAddr
		}
		return LocalAddr(s.Store)
	case *client:
		if a := connlimit.AddrOf(s.conn.LocalAddr()); !a.IsLoopback() {
			return a
		}
	}
	return netip.Addr{}
}
