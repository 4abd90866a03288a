// Package connlimit keeps strangers from keeping members out: silent ones by the
// thousand neither hold all places of a listener nor fill its log.
package connlimit

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
)

// Limiter is where connections wait that have not proved yet that they belong here.
// There is always a place for the next: when all are taken, the address that has
// the most gives one up, and addresses of members do so last.
type Limiter struct {
	capacity int

	mu      sync.Mutex
	pending []*PendingConn // in the order in which they came
	perAddr map[netip.Addr]int
	trusted map[netip.Addr]bool
}

// PendingConn is a connection at the door. Whoever proves it reads from the Visitor.
type PendingConn struct {
	net.Conn
	addr    netip.Addr
	hasRead atomic.Bool
}

// Read notes that the visitor speaks.
func (v *PendingConn) Read(p []byte) (int, error) {
	n, err := v.Conn.Read(p)
	if n > 0 {
		v.hasRead.Store(true)
	}
	return n, err
}

// New makes a Door for so many connections.
func New(capacity int) *Limiter {
	return &Limiter{capacity: capacity, perAddr: make(map[netip.Addr]int), trusted: make(map[netip.Addr]bool)}
}

// Add gives conn a place. gone is who had to go for it, if somebody had: the
// caller closes it.
func (l *Limiter) Add(conn net.Conn) (v, evicted *PendingConn) {
	v = &PendingConn{Conn: conn, addr: AddrOf(conn.RemoteAddr())}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.perAddr[v.addr]++
	if len(l.pending) >= l.capacity {
		evicted = slices.MaxFunc(l.pending, l.compareForEviction)
		l.remove(evicted)
	}
	l.pending = append(l.pending, v)
	return v, evicted
}

// compareForEviction is positive if a has to go before b: it is from a more crowded address, or
// has said nothing. The caller holds mu.
func (l *Limiter) compareForEviction(a, b *PendingConn) int {
	load := func(v *PendingConn) int {
		if l.trusted[v.addr] {
			return l.perAddr[v.addr] - l.capacity - 1 // after all others
		}
		return l.perAddr[v.addr]
	}
	idle := func(v *PendingConn) int {
		if v.hasRead.Load() {
			return 0
		}
		return 1
	}
	return cmp.Or(load(a)-load(b), idle(a)-idle(b))
}

// Done frees v's place, and says whether v still had it. member says that v belongs
// here.
func (l *Limiter) Done(v *PendingConn, authenticated bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if authenticated {
		l.trusted[v.addr] = true
	}
	return l.remove(v)
}

// remove forgets v, and says whether it was still there. The caller holds mu.
func (l *Limiter) remove(v *PendingConn) bool {
	i := slices.Index(l.pending, v)
	if i < 0 {
		return false
	}
	l.pending = slices.Delete(l.pending, i, i+1)
	if l.perAddr[v.addr]--; l.perAddr[v.addr] == 0 {
		delete(l.perAddr, v.addr)
	}
	return true
}

// AddrOf is the address in a, without its port; the zero one where a has none.
func AddrOf(a net.Addr) netip.Addr {
	p, _ := netip.ParseAddrPort(a.String())
	return p.Addr().Unmap()
}
