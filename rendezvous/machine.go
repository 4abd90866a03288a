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

// machine is what FromEnv needs to know beside the environment.
type machine struct {
	tempDir  string
	hostname string
	uid      int
	networks func() []netip.Prefix        // its addresses, with their networks
	daemon   func(variable string) daemon // see daemonOf
}

func localMachine() machine {
	hostname, _ := os.Hostname() // its user complains about an empty one
	return machine{tempDir: os.TempDir(), hostname: hostname, uid: os.Getuid(), networks: localNetworks, daemon: daemonOf}
}

// localNetworks are the addresses of this machine's interfaces; none where the
// system does not tell.
func localNetworks() (all []netip.Prefix) {
	addresses, _ := net.InterfaceAddrs()
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p)
		}
	}
	return all
}

// daemon is the process that started the ranks of one host for their launcher.
type daemon struct {
	id       string // tells it from every other of this machine; "" for no daemon
	launcher string // the "host:port" at which it reaches mpiexec; "" if it does not say
}

// jobDir is a directory that only this job of this user uses on this machine.
func (m machine) jobDir(job string) string {
	sum := sha256.Sum256([]byte(job))
	return filepath.Join(m.tempDir, fmt.Sprintf("ringo-%d-%x", m.uid, sum[:8]))
}

// readToken reads a token from a file, without the white space around it.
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
