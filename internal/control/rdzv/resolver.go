package rdzv

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// lookupInterval is the minimum time between the starts of two lookups.
const lookupInterval = 2 * time.Second

// resolver resolves a host name periodically, since a restarted container may change its address.
type resolver struct {
	host string

	mu         sync.Mutex // not held during a lookup
	found      []string   // by the last successful lookup
	err        error      // result of the last lookup
	nextLookup time.Time
	done       chan struct{} // closed when the latest lookup completes
}

// addresses returns the cached addresses and refreshes them in the background. It blocks only if no
// lookup has succeeded yet. If ctx is done first, it returns the error of the previous lookup, which
// may be nil.
func (r *resolver) addresses(ctx context.Context) ([]string, error) {
	cached, done, previousErr := r.refresh(ctx)
	if cached != nil {
		return cached, nil
	}
	select {
	case <-done:
	case <-ctx.Done():
		return nil, previousErr
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	return r.found, r.err
}

// refresh starts a lookup if one is due, and does not wait for it. It returns the cached addresses, a channel that is
// closed when the latest lookup completes, and the error of the previous lookup.
func (r *resolver) refresh(ctx context.Context) (cached []string, done <-chan struct{}, previousErr error) {
	_, parseErr := netip.ParseAddr(r.host)
	numeric := parseErr == nil
	if numeric || r.host == "" { // an empty host dials this one
		return []string{r.host}, nil, nil
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Now().After(r.nextLookup) {
		r.nextLookup = time.Now().Add(lookupInterval)
		r.done = make(chan struct{})
		go r.lookup(ctx, r.done)
	}
	return r.found, r.done, r.err
}

// isOneOf reports whether r.host is name, or is known to have one of the addresses in ips. An empty r.host is none. It
// does not wait for a lookup, so a later call may know more.
func (r *resolver) isOneOf(ctx context.Context, name string, ips []string) bool {
	if r.host == "" {
		return false
	}
	if r.host == name {
		return true
	}

	own, _, _ := r.refresh(ctx)
	return slices.ContainsFunc(own, func(ip string) bool { return slices.Contains(ips, ip) })
}

// lookup resolves the name once, stores the result and closes done.
func (r *resolver) lookup(ctx context.Context, done chan struct{}) {
	defer close(done)

	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	found, err := net.DefaultResolver.LookupHost(ctx, r.host)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
	if err == nil {
		r.found = found
	}
}
