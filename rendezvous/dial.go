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

// Dial connects to the [Server] at addr ("host:port"), trying all addresses of the host in
// parallel. Because ranks start in any order, it retries until ctx is done. It fails early if the
// address is occupied for 5 s by another job ([InUseError]), by a server with a different token or
// version, or by an unrelated service.
//
// Client and server detect a stalled or unreachable peer within about 10 s, and a process exit
// immediately. Calls then return a [LostError].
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

// resolver resolves a host name periodically, since a restarted container may change its address.
type resolver struct {
	host string

	mu         sync.Mutex
	found      []string
	err        error // result of the last lookup
	nextLookup time.Time
	done       chan struct{} // closed when the latest lookup completes
}

// addresses returns the cached addresses and refreshes them in the background. It blocks only if no
// lookup has succeeded yet.
func (r *resolver) addresses(ctx context.Context) ([]string, error) {
	if _, err := netip.ParseAddr(r.host); err == nil || r.host == "" {
		return []string{r.host}, nil
	}
	r.mu.Lock()
	if time.Now().After(r.nextLookup) {
		r.nextLookup = time.Now().Add(2 * time.Second)
		r.done = make(chan struct{})
		go r.resolve(ctx, r.done)
	}
	found, err, done := r.found, r.err, r.done
	r.mu.Unlock()
	if found != nil {
		return found, nil
	}
	select {
	case <-done:
	case <-ctx.Done():
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.found, r.err
}

func (r *resolver) resolve(ctx context.Context, done chan struct{}) {
	defer close(done)
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	found, err := net.DefaultResolver.LookupHost(ctx, r.host)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err = err; err == nil {
		r.found = found
	}
}

// LocalAddr returns this host's address on the network that connects it to s. It returns the zero
// Addr for an in-memory store, a custom store or a store on a loopback address.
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
