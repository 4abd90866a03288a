package harness

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// A Store is a rendezvous store that does not depend on any rank. It is not safe for concurrent use.
type Store interface {
	// URL returns the value for Job.Store.
	URL() string
	// Freeze stops all processes of the store until Thaw.
	Freeze() error
	Thaw() error
	// Close kills the store.
	Close() error
}

// StandaloneStore is a process that runs "ringo store" with a state directory.
type StandaloneStore struct {
	host           *testhosts.Host
	ringo, jobName string
	stateDir       string
	server         *testhosts.Process
}

// StartStandaloneStore starts the program ringo on h as the store of the job with the given name, which
// must use RingoVariables. It does not wait, because ranks retry until the store is up.
func StartStandaloneStore(h *testhosts.Host, ringo, jobName string) (*StandaloneStore, error) {
	stateDir, err := os.MkdirTemp("", "ringo-store-")
	if err != nil {
		return nil, err
	}

	s := &StandaloneStore{host: h, ringo: ringo, jobName: jobName, stateDir: stateDir}
	if err := s.Start(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(stateDir))
	}
	return s, nil
}

// Start starts a store that has been stopped, with its previous state. It does not wait.
func (s *StandaloneStore) Start() error {
	cmd := exec.Command(s.ringo, "store", "--state-dir", s.stateDir)
	cmd.Env = Credentials(s.jobName)
	server, err := s.host.Launch("store", cmd)
	if err != nil {
		return err
	}
	s.server = server
	return nil
}

// Stop sends signal to the store, and waits until it has exited.
func (s *StandaloneStore) Stop(ctx context.Context, signal syscall.Signal) error {
	s.server.Signal(signal)
	_, err := s.server.Wait(ctx)
	return err
}

// URL implements Store.
func (s *StandaloneStore) URL() string {
	const defaultPort = "29000"
	return "ringo://" + s.host.Addresses[0] + ":" + defaultPort
}

// Freeze implements Store.
func (s *StandaloneStore) Freeze() error {
	s.server.Signal(syscall.SIGSTOP)
	return nil
}

// Thaw implements Store.
func (s *StandaloneStore) Thaw() error {
	s.server.Signal(syscall.SIGCONT)
	return nil
}

// Close implements Store.
func (s *StandaloneStore) Close() error {
	err := s.Stop(context.Background(), syscall.SIGKILL)
	return errors.Join(err, os.RemoveAll(s.stateDir))
}

// EtcdStore is an etcd cluster with three members on one host. Workers can use it only if their binary
// imports rendezvous/etcd.
type EtcdStore struct {
	cluster *etcdtest.Cluster
	killed  int // the member that is down, or noMember
}

const noMember = -1

// StartEtcdStore starts a cluster on h and waits until it is healthy.
func StartEtcdStore(ctx context.Context, h *testhosts.Host) (*EtcdStore, error) {
	cluster, err := etcdtest.Start(ctx, etcdtest.Config{Host: h.Addresses[0], Wrapper: h.NetworkWrapper()})
	if err != nil {
		return nil, err
	}
	return &EtcdStore{cluster: cluster, killed: noMember}, nil
}

// URL implements Store.
func (s *EtcdStore) URL() string { return s.cluster.URL() }

// Freeze implements Store.
func (s *EtcdStore) Freeze() error { return s.signal(syscall.SIGSTOP) }

// Thaw implements Store.
func (s *EtcdStore) Thaw() error { return s.signal(syscall.SIGCONT) }

// Close implements Store.
func (s *EtcdStore) Close() error { return s.cluster.Close() }

func (s *EtcdStore) signal(signal syscall.Signal) error {
	var errs []error
	for member := range etcdtest.Size {
		if member != s.killed {
			errs = append(errs, s.cluster.Signal(member, signal))
		}
	}
	return errors.Join(errs...)
}

// Degraded reports whether a member is down. Losing another one would lose the quorum.
func (s *EtcdStore) Degraded() bool { return s.killed != noMember }

// KillLeader kills the leader of a cluster that is not degraded.
func (s *EtcdStore) KillLeader(ctx context.Context) error {
	// A member that was restarted recently may not be part of the quorum yet.
	if err := s.cluster.WaitHealthy(ctx); err != nil {
		return err
	}
	leader, err := s.cluster.Leader(ctx)
	if err != nil {
		return err
	}

	s.cluster.Kill(leader)
	s.killed = leader
	return nil
}

// Repair restarts the member that KillLeader has killed. It does not wait for the member to be healthy.
func (s *EtcdStore) Repair() error {
	if err := s.cluster.Restart(s.killed); err != nil {
		return err
	}
	s.killed = noMember
	return nil
}
