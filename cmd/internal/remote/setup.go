package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/netif"
)

// setUp prepares the agent for starting processes, and checks whatever could keep them from joining.
func (a *agent) setUp(s *setup) *report {
	r := &report{}
	if err := a.prepare(s, r); err != nil {
		return &report{Problem: err.Error()}
	}
	return r
}

func (a *agent) prepare(s *setup, r *report) error {
	a.local.Ranks = s.Ranks
	a.local.Grace = s.Grace

	// The agent adopts the environment and the directory of the ranks, so that the checks see what they will.
	for _, variable := range s.Env {
		name, value, _ := strings.Cut(variable, "=")
		if err := os.Setenv(name, value); err != nil {
			return fmt.Errorf("set %s: %w", name, err)
		}
	}
	if os.Chdir(s.Dir) == nil { // otherwise the ranks run where ssh starts commands, as under mpirun
		_ = os.Setenv("PWD", s.Dir) // the name is valid
	}
	var err error
	if r.Dir, err = os.Getwd(); err != nil {
		return err
	}

	if a.program, err = a.obtainProgram(s.Program); err != nil {
		return err
	}
	if err := checkRunnable(a.program); err != nil {
		return fmt.Errorf("cannot run %s: %w", filepath.Base(a.program), err)
	}

	if len(s.StoreAddrs) > 0 {
		r.StoreAddr, r.Address, err = findStore(s, max(minConnectTimeout, a.timeout/4))
	} else {
		r.Address, err = os.Hostname()
	}
	if err != nil {
		return err
	}

	r.FreePort, err = FreePort()
	return err
}

// obtainProgram returns the path of the program on this host, after fetching a copy if necessary.
func (a *agent) obtainProgram(p programInfo) (string, error) {
	if !filepath.IsAbs(p.Path) {
		path, err := exec.LookPath(p.Path)
		if err != nil {
			return "", fmt.Errorf("%w; install it, pass -x PATH, or give its path to have it copied", err)
		}
		return path, nil
	}
	if p.isInPlace() {
		return p.Path, nil
	}

	// The copy keeps its name, for ps(1). That may be the agent's name too.
	path := filepath.Join(a.dir, "bin", filepath.Base(p.Path))
	err := a.fetchProgram(path)
	if err == nil {
		a.copy, err = holdCopy(a.dir, path)
	}
	if err != nil {
		return "", fmt.Errorf("cannot copy the program: %w; %s", err, directoryAdvice)
	}
	return path, nil
}

func (a *agent) fetchProgram(path string) error {
	if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o700)
	if err != nil {
		return err
	}
	defer file.Close()

	a.conn.send(message{Kind: kindWantProgram})
	for {
		m, ok := a.next()
		if !ok {
			return errors.New("the launcher is gone")
		}
		if len(m.Data) == 0 {
			return file.Close()
		}
		if _, err := file.Write(m.Data); err != nil {
			return err // serve discards the remaining chunks
		}
	}
}

// minConnectTimeout is the shortest wait for a connection to the store. The login gets twice as long, which
// exceeds the 5 s after which rdzv.Dial reports wrong credentials.
const minConnectTimeout = 5 * time.Second

// findStore returns the first of s.StoreAddrs at which the store admits this host, and the IP address from
// which the host has connected. It prefers the address from which the launcher has logged in.
func findStore(s *setup, connectTimeout time.Duration) (storeAddr, ownAddress string, err error) {
	launch, err := launcher.StoreFromEnv(env.Get, 0, 1) // any rank has the same credentials and advertised address
	if err != nil {
		return "", "", err
	}
	config := rdzv.ClientConfig{Token: launch.Token, TLS: launch.TLS, Insecure: launch.Insecure, Job: launch.Job}

	sshClient, _, _ := strings.Cut(os.Getenv("SSH_CONNECTION"), " ")
	cost := func(addr string) int {
		if hostOf(addr) == sshClient {
			return 0
		}
		return 1
	}
	addrs := s.StoreAddrs
	slices.SortStableFunc(addrs, func(a, b string) int { return cmp.Compare(cost(a), cost(b)) })

	// The addresses are tried together, so that the timeouts of blocked ones do not add up.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	type result struct {
		ownAddress string
		err        error
	}
	results := make([]chan result, len(addrs))
	for i, addr := range addrs {
		results[i] = make(chan result, 1)
		go func() {
			ownAddress, err := tryStoreBehindNAT(ctx, addr, launch.Advertised, config, connectTimeout)
			results[i] <- result{ownAddress, err}
		}()
	}

	var failures []string
	var loginErr error // of the first address whose port is open
	for i, addr := range addrs {
		r := <-results[i]
		if r.err == nil {
			return addr, r.ownAddress, nil
		}
		failures = append(failures, r.err.Error())
		if isConnected := r.ownAddress != ""; isConnected && loginErr == nil {
			loginErr = r.err
		}
	}

	if errors.Is(loginErr, fs.ErrNotExist) {
		return "", "", fmt.Errorf("%w; ringo does not copy TLS files, so put them at the same paths on all hosts", loginErr)
	}
	if loginErr != nil {
		return "", "", loginErr
	}
	return "", "", fmt.Errorf("cannot reach the rendezvous store (%s); %s", strings.Join(failures, "; "), storeAdvice(s, sshClient))
}

// storeAdvice returns the advice for a host that cannot connect to the store. sshClient is the address from which
// the launcher has logged in.
func storeAdvice(s *setup, sshClient string) string {
	if len(s.LauncherIPs) == 0 {
		return "check that the store is running and that its port is open"
	}

	const alternative = "or set RINGO_STORE to a standalone store (ringo store) that all hosts can reach"
	seen, err := netip.ParseAddr(sshClient)
	isOwn := slices.Contains(s.LauncherIPs, seen.WithZone(""))
	isAdvertised := slices.ContainsFunc(s.StoreAddrs, func(addr string) bool { return hostOf(addr) == sshClient })
	const openPort = "open its port on the launcher's host, which RINGO_PORTS restricts"
	switch {
	case isAdvertised && !isOwn:
		return openPort + ", " + alternative
	case err != nil || seen.IsLoopback() || isOwn:
		// The login shows no NAT, but it may have taken another way than the connections of the ranks.
		return openPort + "; if a host is behind NAT, set RINGO_ADVERTISE on each host, including the launcher's, " +
			"to that host's public address, " + alternative
	}

	// A jump host has the same effect as NAT.
	return fmt.Sprintf("the launcher has logged in from %s, which is not one of its addresses; if it is behind NAT, "+
		"set RINGO_ADVERTISE on each host, including the launcher's, to that host's public address, "+
		"and open RINGO_PORTS at these addresses, %s", sshClient, alternative)
}

// hostOf returns the host in "host:port".
func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

// tryStoreBehindNAT is like tryStore. If this host advertises the store's address, it first looks for the store on loopback,
// as its ranks will, because the router may not forward connections from the inside.
func tryStoreBehindNAT(
	ctx context.Context, addr, advertised string, config rdzv.ClientConfig, connectTimeout time.Duration,
) (ownAddress string, err error) {
	host, port, _ := net.SplitHostPort(addr) // tryStore reports the error
	if rdzv.Advertises(ctx, advertised, host) {
		if _, err := tryStore(ctx, net.JoinHostPort(netif.Loopback, port), config, connectTimeout); err == nil {
			return advertised, nil
		}
	}
	return tryStore(ctx, addr, config, connectTimeout)
}

// tryStore logs in to the store at addr. It returns the IP address from which it has connected, even if
// the login then fails.
func tryStore(
	ctx context.Context, addr string, config rdzv.ClientConfig, connectTimeout time.Duration,
) (ownAddress string, err error) {
	// rdzv.Dial would keep retrying where nothing listens.
	dialer := net.Dialer{Timeout: connectTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return "", err
	}
	ownAddress, _, _ = net.SplitHostPort(conn.LocalAddr().String()) // cannot fail for a TCP address
	conn.Close()

	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	store, err := rdzv.Dial(ctx, addr, config)
	if err != nil {
		return ownAddress, err
	}
	return ownAddress, store.Close()
}

// FreePort returns a TCP port of this host that is not in use.
func FreePort() (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", fmt.Errorf("find a free port: %w", err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String()) // cannot fail for a TCP address
	return port, nil
}
