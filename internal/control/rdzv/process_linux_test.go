package rdzv

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const shortTTL = 500 * time.Millisecond

// The environment variables of a child process.
const (
	roleVariable = "RENDEZVOUS_TEST_ROLE"
	addrVariable = "RENDEZVOUS_TEST_ADDR" // of the server, for a client
)

// The roles of a child process. Each client holds the key "held" under a lease.
const (
	roleServer        = "server"
	roleIdleClient    = "client"         // has a long lease
	roleBusyClient    = "busy client"    // has a short lease, and spins instead of renewing it
	roleHealthyClient = "healthy client" // renews a short lease, and writes "expired" if it ends
	roleCrowdedClient = "crowded client" // has thousands of runnable goroutines
	roleCrowdedServer = "crowded server" // has them once it holds a key
)

// TestMain also implements the child processes that tests stop or kill. A child prints one word and
// the error of its setup, and then runs until it is killed.
func TestMain(m *testing.M) {
	switch os.Getenv(roleVariable) {
	case roleServer:
		runServer()
	case roleIdleClient:
		runIdleClient()
	case roleBusyClient:
		runBusyClient()
	case roleHealthyClient:
		runHealthyClient()
	case roleCrowdedClient:
		runCrowdedClient()
	case roleCrowdedServer:
		runCrowdedServer()
	}
	os.Exit(testenv.RunWithTempHome(m))
}

func runServer() {
	s, err := Serve(context.Background(), "127.0.0.1:0", ServerConfig{})
	fmt.Println(s.Addr(), err)
	select {}
}

func runIdleClient() {
	c, lease, err := holdInChild(time.Hour)
	c.endLease(lease.ID) // stops the renewals
	fmt.Println("ready", err)
	select {}
}

func runBusyClient() {
	c, lease, err := holdInChild(shortTTL)
	c.endLease(lease.ID) // stops the renewals
	fmt.Println("ready", err)
	for { //nolint:staticcheck // stays runnable
	}
}

func runHealthyClient() {
	c, lease, err := holdInChild(shortTTL)
	fmt.Println("ready", err)
	<-lease.Expired
	c.Txn(context.Background(), nil, Put("expired", nil, 0))
	select {}
}

// holdInChild connects to the server and creates the key "held" under a new lease.
func holdInChild(ttl time.Duration) (*client, Lease, error) {
	ctx := context.Background()
	s, err := Dial(ctx, os.Getenv(addrVariable), ClientConfig{})
	if err != nil {
		panic(err)
	}
	lease, _ := s.Grant(ctx, ttl)
	_, err = s.Txn(ctx, nil, Put("held", nil, lease.ID))
	return s.(*client), lease, err
}

// child is a running child process.
type child struct {
	*os.Process
	cmd  *exec.Cmd
	word string // the first that it printed; for a server, its address
}

// startChild starts a child process and waits until it is ready.
func startChild(t *testing.T, role, serverAddr string) *child {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), roleVariable+"="+role, addrVariable+"="+serverAddr)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	c := &child{Process: cmd.Process, cmd: cmd}
	t.Cleanup(c.killAndReap)

	var setupErr string
	_, err = fmt.Fscanln(out, &c.word, &setupErr)
	if err != nil || setupErr != "<nil>" {
		t.Fatalf("%s printed %q %q, %v", role, c.word, setupErr, err)
	}
	return c
}

// startServerChild starts a server process and returns it with its address.
func startServerChild(t *testing.T) (*child, string) {
	t.Helper()
	server := startChild(t, roleServer, "")
	return server, server.word
}

func (c *child) killAndReap() {
	c.Kill()
	c.cmd.Wait()
}

// A client must notice the exit of a local server without waiting for a timeout.
func TestServerKilled(t *testing.T) {
	server, addr := startServerChild(t)
	c := dialTest(t, addr, "")
	lease := hold(t, c, time.Hour)

	require.NoError(t, server.Kill()) // remains a zombie
	err := awaitKeys(t.Context(), c, "never", 1)
	assert.ErrorIs(t, err, ErrLost)
	assert.ErrorContains(t, err, addr)
	<-lease.Expired
}

// The lease of a local client must end with its process, long before its TTL.
func TestClientKilled(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	idle := startChild(t, roleIdleClient, s.Addr())

	idle.killAndReap()
	eventually(t, func() bool { return s.Stats() == Stats{} })
}

func TestProcessExited(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	c := dialTest(t, s.Addr(), "")
	hold(t, c, time.Hour)
	idle := startChild(t, roleIdleClient, s.Addr()) // moves the key to its own lease

	// Only the child's lease and the key end. The child still runs, so it stays connected.
	s.ProcessExited(idle.Pid)
	assert.Equal(t, Stats{Leases: 1, Clients: 2}, s.Stats())
}

// staysHeld checks that the key "held" survives for two TTLs.
func staysHeld(t *testing.T, addr string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*shortTTL)
	defer cancel()

	c := dialTest(t, addr, "")
	err := awaitKeys(ctx, c, "held", 0)
	require.ErrorIs(t, err, context.DeadlineExceeded)
}

// A runnable local client must not time out, but a stopped one must.
func TestStarvedClientIsNotDead(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s, lines := serveTest(t, ServerConfig{})
	busy := startChild(t, roleBusyClient, s.Addr())
	staysHeld(t, s.Addr())

	require.NoError(t, busy.Signal(syscall.SIGSTOP))
	lines.next(t, "lease expired", fmt.Sprint("pid ", busy.Pid))
}

// attachDebugger stops all threads of c as gdb does. They resume when the test ends.
func (c *child) attachDebugger(t *testing.T) {
	runtime.LockOSThread() // the tracer is a thread
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", c.Pid))
	require.NoError(t, err)
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		require.NoError(t, syscall.PtraceAttach(id))
		_, err := syscall.Wait4(id, nil, syscall.WALL, nil)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, syscall.PtraceDetach(id)) })
	}
}

func TestClientInDebugger(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s, _ := serveTest(t, ServerConfig{})
	startChild(t, roleBusyClient, s.Addr()).attachDebugger(t)
	staysHeld(t, s.Addr())
}

func TestServerInDebugger(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	server, addr := startServerChild(t)
	lease := hold(t, dialTest(t, addr, ""), shortTTL)

	server.attachDebugger(t)
	select {
	case <-lease.Expired:
		t.Error("the client has given up its lease")
	case <-time.After(2 * shortTTL):
	}
}

func TestSuspension(t *testing.T) {
	testenv.NeedTimed(t) // both processes must resume within shortTTL
	t.Parallel()
	server, addr := startServerChild(t)
	healthy := startChild(t, roleHealthyClient, addr)
	c := dialTest(t, addr, "")
	lease, err := c.Grant(t.Context(), 2*shortTTL)
	require.NoError(t, err)

	// Suspend the server together with one client, for longer than that client's TTL. Only the
	// client that keeps running gives up its lease.
	require.NoError(t, healthy.Signal(syscall.SIGSTOP))
	require.NoError(t, server.Signal(syscall.SIGSTOP))
	<-lease.Expired
	require.NoError(t, server.Signal(syscall.SIGCONT))
	require.NoError(t, healthy.Signal(syscall.SIGCONT))
	staysHeld(t, addr)

	// A client that is suspended alone loses its lease and learns of it.
	require.NoError(t, healthy.Signal(syscall.SIGSTOP))
	require.NoError(t, awaitKeys(t.Context(), c, "held", 0))
	require.NoError(t, healthy.Signal(syscall.SIGCONT))
	require.NoError(t, awaitKeys(t.Context(), c, "expired", 1))
}
