package rendezvous

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
)

// machine holds the properties of the local host that detection depends on.
type machine struct {
	tempDir  string
	hostname string
	uid      int
	networks func() []netip.Prefix        // see localNetworks
	daemon   func(variable string) daemon // see daemonOf
}

func localMachine() machine {
	hostname, _ := os.Hostname() // code that needs the name reports an empty one
	return machine{tempDir: os.TempDir(), hostname: hostname, uid: os.Getuid(), networks: localNetworks, daemon: daemonOf}
}

// localNetworks returns the address and prefix length of every local interface, or nil on error.
func localNetworks() (all []netip.Prefix) {
	addresses, _ := net.InterfaceAddrs()
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p)
		}
	}
	return all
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

// readToken reads a token from a file and trims surrounding white space.
func readToken(file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("RINGO_TOKEN_FILE: %w", err)
	}
	token := bytes.TrimSpace(text)
	if len(token) == 0 {
		return nil, fmt.Errorf("RINGO_TOKEN_FILE=%s: the file is empty", file)
	}
	return token, nil
}
