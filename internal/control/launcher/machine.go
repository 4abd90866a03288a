package launcher

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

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
		tempDir: os.TempDir(), hostname: hostname, uid: os.Getuid(), networks: hostinfo.Networks,
		daemon: func(variable string) daemon { return daemonOf(parent, variable) },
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
