package connlimit_test

import (
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/net/connlimit"
)

// fakeConn is a connection from a given address. Every Read returns one byte.
type fakeConn struct {
	net.Conn
	from string
}

func (c fakeConn) RemoteAddr() net.Addr {
	a, _ := net.ResolveTCPAddr("tcp", c.from+":9")
	return a
}

func (c fakeConn) Read(p []byte) (int, error) { return 1, nil }

func TestEvictionOrder(t *testing.T) {
	l := connlimit.New(4)
	add := func(from string) (pc, evicted *connlimit.PendingConn) { return l.Add(fakeConn{from: from}) }

	// Fill the limiter. The trusted address has the oldest connections, and the most.
	authenticated, _ := add("10.0.0.1")
	assert.True(t, l.Done(authenticated, true))
	var trusted [2]*connlimit.PendingConn
	for i := range trusted {
		trusted[i], _ = add("10.0.0.1")
	}
	first, _ := add("10.0.0.8")
	second, _ := add("10.0.0.9")

	third, evicted := add("10.0.0.9")
	assert.Same(t, second, evicted, "want the oldest connection of the busiest address evicted")
	assert.False(t, l.Done(second, false), "an evicted connection must not be pending")

	// The two untrusted addresses now tie, and only the older connection has sent data.
	_, _ = first.Read(make([]byte, 1))
	_, evicted = add("10.0.0.7")
	assert.Same(t, third, evicted, "idle connections must be evicted first")

	for _, pc := range trusted {
		assert.True(t, l.Done(pc, true), "trusted addresses must be evicted last")
	}
}

func TestRejectionLogIsRateLimited(t *testing.T) {
	var text strings.Builder
	log := slog.New(slog.NewTextHandler(&text, nil))
	r := connlimit.RejectionLog{Interval: time.Hour}
	for range 1000 {
		r.Record(log, "refused", &net.TCPAddr{}, errors.New("a\nb"))
	}
	assert.Equal(t, 1, strings.Count(text.String(), "\n"), text.String())
	assert.Contains(t, text.String(), `reason="a\nb"`)
}
