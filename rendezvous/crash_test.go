package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestMain also implements the child processes that tests stop or kill.
func TestMain(m *testing.M) {
	switch os.Getenv("RENDEZVOUS_TEST_ROLE") {
	case "server":
		s, err := Serve(context.Background(), "127.0.0.1:0", ServerConfig{})
		fmt.Println(s.Addr(), err)
		select {}
	case "frozen server":
		s, err := Serve(context.Background(), "127.0.0.1:0", ServerConfig{heartbeatTimeout: 2 * time.Second})
		fmt.Println(s.Addr(), err)
		select {}
	case "client":
		s, err := Dial(context.Background(), os.Getenv("RENDEZVOUS_TEST_ADDR"), ClientConfig{})
		if err == nil {
			err = s.OnDisconnect(context.Background(), "events", []byte("final"))
		}
		fmt.Println("ready", err)
		select {}
	case "busy client":
		conn, err := net.Dial("tcp", os.Getenv("RENDEZVOUS_TEST_ADDR"))
		if err == nil {
			_, err = new(storeDialer).handshake(conn, endpoint{})
		}
		fmt.Println("ready", err)
		for { // stay runnable but ignore heartbeats
		}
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
	addr, kill, _ := startChild(t, "server", "")
	c := dialTest(t, addr, "")
	got := make(chan error, 1)
	go func() {
		_, err := c.Get(context.Background(), "never")
		got <- err
	}()
	c.Put(t.Context(), "early", nil)
	kill()
	if err := <-got; !errors.Is(err, ErrLost) || !strings.Contains(err.Error(), addr) {
		t.Errorf("Get returned %v, want ErrLost with the address", err)
	}
	assert.ErrorIs(t, c.OnDisconnect(t.Context(), "key", nil), ErrLost, "OnDisconnect")
}

func TestClientKilled(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{})
	_, kill, _ := startChild(t, "client", s.Addr())
	observer := dialTest(t, s.Addr(), "")
	kill()
	if entry, err := observer.Get(t.Context(), "events/0"); string(entry) != "final\nits process ended" {
		t.Errorf("got %q, %v", entry, err)
	}
	lines.next(t, "lost a client", "disconnect_event=true")
}
