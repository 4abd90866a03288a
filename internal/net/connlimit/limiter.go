// Package connlimit limits unauthenticated connections so that they cannot prevent ranks from
// joining or flood the log.
package connlimit

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
)

// Limiter bounds the number of connections in the handshake. A new connection is always admitted:
// at capacity, the Limiter evicts one from the address with the most pending connections. Addresses
// that have authenticated before are evicted last. A Limiter is safe for concurrent use.
type Limiter struct {
	capacity int

	mu      sync.Mutex
	pending []*PendingConn      // oldest first
	perAddr map[netip.Addr]int  // number of pending connections
	trusted map[netip.Addr]bool // addresses that have authenticated
}

// PendingConn is a connection that has not yet authenticated. The handshake must read through it so
// that the Limiter can distinguish active from idle connections.
type PendingConn struct {
	net.Conn
	addr    netip.Addr
	hasRead atomic.Bool
}

// Read reads from the connection and marks it active if data arrives.
func (pc *PendingConn) Read(p []byte) (int, error) {
	n, err := pc.Conn.Read(p)
	if n > 0 {
		pc.hasRead.Store(true)
	}
	return n, err
}

// New returns a Limiter for at most capacity pending connections.
func New(capacity int) *Limiter {
	return &Limiter{
		capacity: capacity,
		perAddr:  make(map[netip.Addr]int),
		trusted:  make(map[netip.Addr]bool),
	}
}

// Add starts tracking conn. If evicted is not nil, the caller must close it.
func (l *Limiter) Add(conn net.Conn) (pc, evicted *PendingConn) {
	pc = &PendingConn{Conn: conn, addr: AddrOf(conn.RemoteAddr())}
	l.mu.Lock()
	defer l.mu.Unlock()

	// The new connection counts against its address, but is not itself a candidate for eviction.
	l.perAddr[pc.addr]++
	if len(l.pending) >= l.capacity {
		evicted = slices.MaxFunc(l.pending, l.compareForEviction) // the oldest wins a tie
		l.remove(evicted)
	}
	l.pending = append(l.pending, pc)
	return pc, evicted
}

// compareForEviction returns a positive value if a should be evicted before b. It compares the
// number of pending connections per address, then prefers idle connections. The caller holds mu.
func (l *Limiter) compareForEviction(a, b *PendingConn) int {
	if byLoad := cmp.Compare(l.load(a.addr), l.load(b.addr)); byLoad != 0 {
		return byLoad
	}
	aIdle, bIdle := !a.hasRead.Load(), !b.hasRead.Load()
	switch {
	case aIdle == bIdle:
		return 0
	case aIdle:
		return 1
	}
	return -1
}

// load returns the number of pending connections from addr. For a trusted address, it is shifted
// below that of every untrusted one. The caller holds mu.
func (l *Limiter) load(addr netip.Addr) int {
	if l.trusted[addr] {
		// During Add, an address has at most capacity+1 connections, so this is at most 0.
		return l.perAddr[addr] - l.capacity - 1
	}
	return l.perAddr[addr]
}

// Done stops tracking pc and reports whether it was still pending, that is, not evicted. If
// authenticated is true, pc's address becomes trusted.
func (l *Limiter) Done(pc *PendingConn, authenticated bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if authenticated {
		l.trusted[pc.addr] = true
	}
	return l.remove(pc)
}

// remove deletes pc and reports whether it was pending. The caller holds mu.
func (l *Limiter) remove(pc *PendingConn) bool {
	i := slices.Index(l.pending, pc)
	if i < 0 {
		return false
	}
	l.pending = slices.Delete(l.pending, i, i+1)

	l.perAddr[pc.addr]--
	if l.perAddr[pc.addr] == 0 {
		delete(l.perAddr, pc.addr)
	}
	return true
}

// AddrOf returns the IP address of a, or the zero Addr if a has none.
func AddrOf(a net.Addr) netip.Addr {
	p, _ := netip.ParseAddrPort(a.String())
	return p.Addr().Unmap()
}
