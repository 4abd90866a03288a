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
	// ServesStore reports whether that store runs in this process.
	ServesStore bool
	// Timeout is how long an agent keeps its ranks running without hearing from the launcher.
	Timeout time.Duration
	// Grace is the ranks.Local.Grace of each host.
	Grace time.Duration
}

// maxLogins is the number of hosts that are set up at a time. If they share a jump host, its sshd starts
// to drop connections at 10 unauthenticated ones (MaxStartups).
const maxLogins = 8

// Hosts is the set of a job's other hosts. It implements ranks.Remote.
type Hosts struct {
	layout   Layout
	hosts    []*Host         // parallel to layout; nil for this host
	watchdog *ranks.Watchdog // kills the ssh clients if this process is killed
}

// Connect prepares the hosts of layout, on which the job starts with the given number of processes. If any
// cannot run the job, the error has a line for each such host that was tried. Otherwise the caller must
// call Close.
func Connect(layout Layout, processes int, config Config) (*Hosts, error) {
	c, err := newConnector(config)
	if err != nil {
		return nil, err
	}
	defer c.close()
	watchdog, err := ranks.StartWatchdog()
	if err != nil {
		return nil, err
	}

	all := &Hosts{layout: layout, hosts: make([]*Host, len(layout)), watchdog: watchdog}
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
			break // each further batch could take as long to fail
		}
		wg.Go(func() {
			defer func() { <-logins }()
			host, err := c.connect(entry.Name, initialRanks, watchdog)
			if err != nil {
				errs[i] = fmt.Errorf("host %s: %w", entry.Name, err)
				failed.Store(true)
			}
			all.hosts[i] = host
		})
	}
	wg.Wait()

	if failed.Load() {
		all.Close()
		return nil, errors.Join(errs...)
	}
	return all, nil
}

// All returns the hosts in the order of their ranks.
func (s *Hosts) All() []*Host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *Host) bool { return h == nil })
}

// Of returns the host of rank, or nil if it is this one.
func (s *Hosts) Of(rank int) *Host {
	index, _ := s.layout.Locate(rank)
	return s.hosts[index]
}

// Host implements ranks.Remote.
func (s *Hosts) Host(rank int) ranks.Host {
	if h := s.Of(rank); h != nil {
		return h
	}
	return nil // not a nil *Host
}

// SetSuspended implements ranks.Remote.
func (s *Hosts) SetSuspended(suspended bool) {
	s.each(func(h *Host) { h.setSuspended(suspended) })
}

// Abandon implements ranks.Remote. The hosts that do respond have a second to report their last exits.
func (s *Hosts) Abandon() {
	time.AfterFunc(time.Second, func() {
		s.each(func(h *Host) { h.giveUp(errors.New("no response to SIGKILL")) })
	})
}

// Close disconnects from the hosts, and waits until they have removed their files.
func (s *Hosts) Close() {
	s.each((*Host).close)
	s.watchdog.Close()
}

// each calls do for all hosts concurrently, and waits for the calls to return.
func (s *Hosts) each(do func(*Host)) {
	var wg sync.WaitGroup
	for _, h := range s.All() {
		wg.Go(func() { do(h) })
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
	self, err := ranks.Executable()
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
func (c *connector) connect(name string, initialRanks int, watchdog *ranks.Watchdog) (*Host, error) {
	interval := max(c.Timeout/agentPatience, time.Millisecond)
	session, err := startAgent(c.SSH, name, c.agent, interval, watchdog)
	if err != nil {
		return nil, err
	}

	h := newHost(name, session, interval)
	s := &setup{Ranks: initialRanks, Dir: c.dir, Env: c.Env, StoreAddrs: c.StoreAddrs, Program: c.program.programInfo, Grace: c.Grace}
	if c.ServesStore {
		for _, network := range hostinfo.Networks() {
			s.LauncherIPs = append(s.LauncherIPs, network.Addr())
		}
	}
	if err := h.setUp(s, c.program); err != nil {
		h.close()
		return nil, err
	}
	return h, nil
}
