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

// Door is where connections wait that have not proved yet that they belong here.
// There is always a place for the next: when all are taken, the address that has
// the most gives one up, and addresses of members do so last.
type Door struct {
	places int

	mu       sync.Mutex
	visitors []*Visitor // in the order in which they came
	from     map[netip.Addr]int
	members  map[netip.Addr]bool
}

// Visitor is a connection at the door. Whoever proves it reads from the Visitor.
type Visitor struct {
	net.Conn
	from  netip.Addr
	spoke atomic.Bool
}

// Read notes that the visitor speaks.
func (v *Visitor) Read(p []byte) (int, error) {
	n, err := v.Conn.Read(p)
	if n > 0 {
		v.spoke.Store(true)
	}
	return n, err
}

// New makes a Door for so many connections.
func New(places int) *Door {
	return &Door{places: places, from: make(map[netip.Addr]int), members: make(map[netip.Addr]bool)}
}

// Enter gives conn a place. gone is who had to go for it, if somebody had: the
// caller closes it.
func (d *Door) Enter(conn net.Conn) (v, gone *Visitor) {
	v = &Visitor{Conn: conn, from: AddrOf(conn.RemoteAddr())}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.from[v.from]++
	if len(d.visitors) >= d.places {
		gone = slices.MaxFunc(d.visitors, d.lessWelcome)
		d.remove(gone)
	}
	d.visitors = append(d.visitors, v)
	return v, gone
}

// lessWelcome is positive if a has to go before b: it is from a more crowded address, or
// has said nothing. The caller holds mu.
func (d *Door) lessWelcome(a, b *Visitor) int {
	crowd := func(v *Visitor) int {
		if d.members[v.from] {
			return d.from[v.from] - d.places - 1 // after all others
		}
		return d.from[v.from]
	}
	silence := func(v *Visitor) int {
		if v.spoke.Load() {
			return 0
		}
		return 1
	}
	return cmp.Or(crowd(a)-crowd(b), silence(a)-silence(b))
}

// Leave frees v's place, and says whether v still had it. member says that v belongs
// here.
func (d *Door) Leave(v *Visitor, member bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if member {
		d.members[v.from] = true
	}
	return d.remove(v)
}

// remove forgets v, and says whether it was still there. The caller holds mu.
func (d *Door) remove(v *Visitor) bool {
	i := slices.Index(d.visitors, v)
	if i < 0 {
		return false
	}
	d.visitors = slices.Delete(d.visitors, i, i+1)
	if d.from[v.from]--; d.from[v.from] == 0 {
		delete(d.from, v.from)
	}
	return true
}

// AddrOf is the address in a, without its port; the zero one where a has none.
func AddrOf(a net.Addr) netip.Addr {
	p, _ := netip.ParseAddrPort(a.String())
	return p.Addr().Unmap()
}
