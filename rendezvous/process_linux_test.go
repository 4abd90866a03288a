package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const shortTTL = 500 * time.Millisecond

// TestMain also implements the child processes that tests stop or kill.
func TestMain(m *testing.M) {
	switch os.Getenv("RENDEZVOUS_TEST_ROLE") {
	case "server":
		s, err := Serve(context.Background(), "127.0.0.1:0", ServerConfig{})
		fmt.Println(s.Addr(), err)
		select {}
	case "client", "busy client":
		ctx := context.Background()
		s, err := Dial(ctx, os.Getenv("RENDEZVOUS_TEST_ADDR"), ClientConfig{})
		if err != nil {
			panic(err)
		}
		ttl, busy := time.Hour, os.Getenv("RENDEZVOUS_TEST_ROLE") != "client"
		if busy {
			ttl = shortTTL
		}
		lease, _ := s.Grant(ctx, ttl)
		_, err = s.Txn(ctx, nil, Put("held", nil, lease.ID))
		s.(*client).endLease(lease.ID) // stops the renewals
		fmt.Println("ready", err)
		for busy { //nolint:staticcheck // stays runnable
		}
		select {}
	case "healthy client":
		ctx := context.Background()
		s, err := Dial(ctx, os.Getenv("RENDEZVOUS_TEST_ADDR"), ClientConfig{})
		if err != nil {
			panic(err)
		}
		lease, _ := s.Grant(ctx, shortTTL)
		_, err = s.Txn(ctx, nil, Put("held", nil, lease.ID))
		fmt.Println("ready", err)
		<-lease.Expired
		s.Txn(ctx, nil, Put("expired", nil, 0))
		select {}
	}
	os.Exit(m.Run())
}

// startChild starts a child process in the given role and returns the first word it prints.
func startChild(t *testing.T, role, addr string) (word string, kill func(), process *os.Process) {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "RENDEZVOUS_TEST_ROLE="+role, "RENDEZVOUS_TEST_ADDR="+addr)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	require.NoError(t, err)
	kill = func() {
		cmd.Process.Kill()
		cmd.Wait()
	}
	t.Cleanup(kill)
	var failed string
	if _, err := fmt.Fscanln(out, &word, &failed); err != nil || failed != "<nil>" {
		t.Fatalf("%s printed %q %q, %v", role, word, failed, err)
	}
	return word, kill, cmd.Process
}

func TestServerKilled(t *testing.T) {
	addr, _, process := startChild(t, "server", "")
	c := dialTest(t, addr, "")
	lease := hold(t, c, time.Hour)
	require.NoError(t, process.Kill()) // remains a zombie
	err := awaitKeys(t.Context(), c, "never", 1)
	assert.ErrorIs(t, err, ErrLost)
	assert.ErrorContains(t, err, addr)
	<-lease.Expired
}

func TestClientKilled(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	_, kill, _ := startChild(t, "client", s.Addr())
	kill()
	eventually(t, func() bool { return s.Stats() == Stats{} })
}

func TestProcessExited(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	hold(t, dialTest(t, s.Addr(), ""), time.Hour)
	_, _, process := startChild(t, "client", s.Addr())
	s.ProcessExited(process.Pid)
	assert.Equal(t, Stats{Leases: 1, Clients: 2}, s.Stats())
}

// staysHeld checks that the key "held" survives for two TTLs.
func staysHeld(t *testing.T, addr string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*shortTTL)
	defer cancel()
	require.ErrorIs(t, awaitKeys(ctx, dialTest(t, addr, ""), "held", 0), context.DeadlineExceeded)
}

// A runnable local client must not time out, but a stopped one must.
func TestStarvedClientIsNotDead(t *testing.T) {
	t.Parallel()
	s, lines := serveTest(t, ServerConfig{})
	_, _, process := startChild(t, "busy client", s.Addr())
	staysHeld(t, s.Addr())
	require.NoError(t, process.Signal(syscall.SIGSTOP))
	lines.next(t, "lease expired", fmt.Sprint("pid ", process.Pid))
}

func TestSuspension(t *testing.T) {
	t.Parallel()
	addr, _, server := startChild(t, "server", "")
	_, _, child := startChild(t, "healthy client", addr)
	c := dialTest(t, addr, "")
	lease, err := c.Grant(t.Context(), 2*shortTTL)
	require.NoError(t, err)

	// Only the client that keeps running gives up its lease.
	require.NoError(t, errors.Join(child.Signal(syscall.SIGSTOP), server.Signal(syscall.SIGSTOP)))
	<-lease.Expired
	require.NoError(t, errors.Join(server.Signal(syscall.SIGCONT), child.Signal(syscall.SIGCONT)))
	staysHeld(t, addr)

	// A client that is suspended alone loses its lease and learns of it.
	require.NoError(t, child.Signal(syscall.SIGSTOP))
	require.NoError(t, awaitKeys(t.Context(), c, "held", 0))
	require.NoError(t, child.Signal(syscall.SIGCONT))
	require.NoError(t, awaitKeys(t.Context(), c, "expired", 1))
}
