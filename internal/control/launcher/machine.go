package launcher

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// machine holds the properties of the local host that detection depends on.
type machine struct {
	tempDir  string
	hostname string
	uid      int
	networks func() []netip.Prefix        // see hostinfo.Networks
	daemon   func(variable string) daemon // see daemonOf
}

// localMachine returns this host as seen by a process with the given parent.
func localMachine(parent int) machine {
	hostname, _ := os.Hostname() // code that needs the name reports an empty one
	return machine{
		tempDir:  os.TempDir(),
		hostname: hostname,
		uid:      os.Getuid(),
		networks: hostinfo.Networks,
		daemon:   func(variable string) daemon { return daemonOf(parent, variable) },
	}
}

// daemon is the launcher process that spawned the ranks on this host.
type daemon struct {
	id       string // unique on this host; "" if no daemon was found
	launcher string // mpiexec's control address as "host:port"; "" if unknown
}

// jobDir returns a temporary directory path unique to the user and the job.
func (m machine) jobDir(job string) string {
	sum := sha256.Sum256([]byte(job))
	return filepath.Join(m.tempDir, fmt.Sprintf("ringo-%d-%x", m.uid, sum[:8]))
}

// isLocal reports whether host is this machine's name, ignoring the domain, or one of its
// addresses.
func (m machine) isLocal(host string) bool {
	if a, err := netip.ParseAddr(host); err == nil {
		return hasAddress(m.networks(), a)
	}
	name, _, _ := strings.Cut(host, ".")
	ownName, _, _ := strings.Cut(m.hostname, ".")
	return strings.EqualFold(name, ownName)
}

// nearest returns the address of a host that is most likely to be reachable, preferring directly
// attached subnets. local tells whether that host is this one.
func (m machine) nearest(addresses []string, local bool) string {
	networks := m.networks()
	firstRouted := ""
	for _, text := range addresses {
		a, err := netip.ParseAddr(text)
		if err != nil {
			continue
		}
		if !local && hasAddress(networks, a) {
			continue // both hosts have it, as with a container bridge, so it would lead here
		}

		attached := slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
		if attached {
			return text
		}
		if firstRouted == "" {
			firstRouted = text
		}
	}
	return firstRouted
}

// hasAddress reports whether a is this host's own address in one of its networks.
func hasAddress(networks []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Addr() == a })
}
