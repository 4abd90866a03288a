package remote

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// Config describes what the ranks of all hosts have in common.
type Config struct {
	// SSH is a shell command that takes the arguments of OpenSSH's client.
	SSH string
	// Program is the name of the program; see IsCopied.
	Program string
	// Env is added to the environment that a login to the host has.
	Env []string
	// StoreAddrs are the addresses of one store, as "host:port". Each host finds one at which the store
	// accepts the credentials in Env. If there are none, the hosts check nothing.
	StoreAddrs []string
	// Timeout is how long an agent keeps its ranks running without hearing from the launcher.
	Timeout time.Duration
	// Watchdog kills the ssh clients if this process is killed.
	Watchdog *ranks.Watchdog
}

// maxLogins is the number of hosts that are set up at a time. If they share a jump host, its sshd starts
// to drop connections at 10 unauthenticated ones (MaxStartups).
const maxLogins = 8

// Connect prepares the hosts of layout, on which the job starts with the given number of processes. It
// returns them in the same order, with nil for each that is this host. If any cannot run the job,
// the error has a line for each such host that was tried. Otherwise the caller must call CloseAll.
func Connect(layout Layout, processes int, config Config) ([]*Host, error) {
	c, err := newConnector(config)
	if err != nil {
		return nil, err
	}
	defer c.close()

	hosts := make([]*Host, len(layout))
	errs := make([]error, len(layout))
	logins := make(chan struct{}, maxLogins)
	var failed atomic.Bool
	var wg sync.WaitGroup
	for i, entry := range layout {
		initialRanks := min(entry.Slots, processes)
		processes -= initialRanks
		if entry.IsLocal() {
			continue
		}

		logins <- struct{}{}
		if failed.Load() {
			break // each further batch could take another loginTimeout
		}
		wg.Go(func() {
			defer func() { <-logins }()
			host, err := c.connect(entry.Name, initialRanks)
			if err != nil {
				errs[i] = fmt.Errorf("host %s: %w", entry.Name, err)
				failed.Store(true)
			}
			hosts[i] = host
		})
	}
	wg.Wait()

	if failed.Load() {
		CloseAll(hosts)
		return nil, errors.Join(errs...)
	}
	return hosts, nil
}

// CloseAll disconnects from hosts, which may include nil. It waits until they have removed their files.
func CloseAll(hosts []*Host) {
	var wg sync.WaitGroup
	for _, h := range hosts {
		if h != nil {
			wg.Go(h.close)
		}
	}
	wg.Wait()
}

// IsLocal reports whether e is this host and this user, whose ranks need no ssh.
func (e Entry) IsLocal() bool {
	if address, err := netip.ParseAddr(e.Name); err == nil {
		isOwn := func(network netip.Prefix) bool { return network.Addr() == address }
		return address.IsLoopback() || slices.ContainsFunc(hostinfo.Networks(), isOwn)
	}

	fullName, _ := os.Hostname() // "" matches no entry
	shortName, _, _ := strings.Cut(fullName, ".")
	return e.Name == "localhost" || e.Name == fullName || e.Name == shortName
}

// A connector holds what is sent to each host.
type connector struct {
	Config
	dir            string
	agent, program *source
}

func newConnector(config Config) (*connector, error) {
	dir, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	agent, err := openSource(self)
	if err != nil {
		return nil, err
	}
	program, err := openProgram(config.Program)
	if err != nil {
		agent.close()
		return nil, err
	}
	return &connector{Config: config, dir: dir, agent: agent, program: program}, nil
}

func (c *connector) close() {
	c.agent.close()
	c.program.close()
}

// connect starts the agent on one host, and has it check that it can run the job.
func (c *connector) connect(name string, initialRanks int) (*Host, error) {
	interval := max(c.Timeout/agentPatience, time.Millisecond)
	session, err := startAgent(c.SSH, name, c.agent, interval, c.Watchdog)
	if err != nil {
		return nil, err
	}

	h := newHost(name, session, interval)
	s := &setup{Ranks: initialRanks, Dir: c.dir, Env: c.Env, StoreAddrs: c.StoreAddrs, Program: c.program.programInfo}
	if err := h.setUp(s, c.program); err != nil {
		h.close()
		return nil, err
	}
	return h, nil
}
