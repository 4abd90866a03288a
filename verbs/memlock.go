//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// noMemlockLimit is the result of memlockLimit if the limit is infinite or unknown.
const noMemlockLimit = -1

// memlockLimit returns RLIMIT_MEMLOCK in bytes, or noMemlockLimit.
func memlockLimit() int64 {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit); err != nil {
		return noMemlockLimit
	}
	if limit.Cur > 1<<62 { // RLIM_INFINITY, or as good as that
		return noMemlockLimit
	}
	return int64(limit.Cur)
}

// memlockApplies reports whether this process can lock only a limited amount of memory: RLIMIT_MEMLOCK is
// finite, and the process lacks CAP_IPC_LOCK.
func memlockApplies() bool {
	return memlockLimit() != noMemlockLimit && !hostinfo.CanLockAllMemory()
}

// memlockPerRail is the locked memory in bytes that a group's scratch buffers may need on each NIC.
const memlockPerRail = 64 << 20

// affordableRails returns the rails that the host can use within the locked memory limit.
//
// To reach peers on other rails, a rank may have to register its scratch buffers with every NIC of its host,
// and each registration counts against the limit. If the limit allows that, the result is all of rails.
// Otherwise it is only the rails of one network, so that no connection has to move to another rail.
func affordableRails(rails []topo.Port, policy topo.CrossNIC) []topo.Port {
	if policy == topo.CrossNICAlways {
		return rails // no connection moves to the rail of its peer
	}
	usable := topo.FilterPorts(rails, topo.Port.Usable)
	need := int64(len(usable)) * memlockPerRail
	if !memlockApplies() || memlockLimit() >= need {
		return rails
	}

	// All hosts must keep the same network. Select it by its name, because the order of the ports depends on
	// how each host is cabled.
	first := slices.MinFunc(usable, func(a, b topo.Port) int { return topo.CompareNatural(sharedNetwork(a), sharedNetwork(b)) })
	if policy == topo.CrossNICNever {
		return []topo.Port{first} // each rail counts as a network of its own
	}
	return topo.FilterPorts(rails, func(p topo.Port) bool { return p.Network == first.Network })
}

// sharedNetwork returns the name by which other hosts know the network of p, which is p.Network. It returns
// "" for a subnet of at most four addresses, such as a /30. That only links this port to a router, so no
// other host shares it.
func sharedNetwork(p topo.Port) string {
	subnet, err := netip.ParsePrefix(p.Network)
	if err == nil && subnet.Addr().BitLen()-subnet.Bits() <= 2 {
		return ""
	}
	return p.Network
}

// dropUnaffordablePorts takes extra ports away from the rank if the locked memory limit is too low for them.
// Each port needs memlockPerRail bytes. The rank always keeps its first port. The caller must hold t.mu.
func (t *verbsTransport) dropUnaffordablePorts() {
	t.unaffordable = 0
	if !memlockApplies() {
		return
	}

	a := &t.assigned
	affordable := max(memlockLimit()/memlockPerRail-1, 0)
	kept := int(min(int64(len(a.Extra)), affordable))
	t.unaffordable = len(a.Extra) - kept
	a.Extra = a.Extra[:kept]
}

// warnOfUnaffordablePorts logs the effect of dropUnaffordablePorts. The caller must hold t.mu.
func (t *verbsTransport) warnOfUnaffordablePorts() {
	if t.unaffordable > 0 {
		using := t.assigned.Ports()
		t.warnOfUnaffordableRails(len(using)+t.unaffordable, using)
	}
}

// unaffordableRailsWarning limits the warning to one per process, although each group opens transports.
var unaffordableRailsWarning sync.Once

// warnOfUnaffordableRails logs that the rank is using only some of numRails rails.
func (t *verbsTransport) warnOfUnaffordableRails(numRails int, using []topo.Port) {
	unaffordableRailsWarning.Do(func() {
		t.id.Logger.Warn("verbs: the locked memory limit is too low to use all rails; raise ulimit -l",
			"limit", memlockLimit(), "need", int64(numRails)*memlockPerRail, "using", topo.FormatPorts(using),
			cause.Registration.Attr())
	})
}

// unknownSize is passed to addMemlockHint for the queues of a NIC, whose size only the NIC's driver knows.
const unknownSize = 0

// addMemlockHint adds advice to err if RLIMIT_MEMLOCK is its likely cause. requested is a number of
// bytes, or unknownSize.
func (t *verbsTransport) addMemlockHint(err error, requested int) error {
	limit := memlockLimit()
	if !errors.Is(err, syscall.ENOMEM) || limit == noMemlockLimit {
		return err
	}

	what := "memory for NIC queues"
	if requested > 0 {
		what = fmt.Sprintf("%d more", requested)
	}
	return fmt.Errorf("%w; locked memory limit is %d bytes, this transport has locked %d and requested %s: "+
		"raise memlock in /etc/security/limits.conf or LimitMEMLOCK= in the systemd unit, "+
		"or use --ulimit memlock=-1 for a container", err, limit, t.pinned, what)
}
