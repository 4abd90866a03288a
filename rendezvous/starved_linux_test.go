package rendezvous

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A runnable local client must not time out, but a stopped one must.
func TestStarvedClientIsNotDead(t *testing.T) {
	const heartbeatTimeout = 500 * time.Millisecond
	s, lines := serveTest(t, ServerConfig{heartbeatTimeout: heartbeatTimeout})
	_, _, process := startChild(t, "busy client", s.Addr())
	select {
	case line := <-lines:
		t.Fatal(line)
	case <-time.After(5 * heartbeatTimeout):
	}
	require.NoError(t, process.Signal(syscall.SIGSTOP))
	lines.next(t, "lost a client", string(reasonTimeout))
}
