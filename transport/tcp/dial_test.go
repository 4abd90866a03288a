//go:build unix

package tcp

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// TestDialDeadline checks that ctx is done whenever Dial returns DeadlineExceeded. Callers rely on
// ctx.Err to recognize a timeout.
func TestDialDeadline(t *testing.T) {
	leak.Check(t)
	trs := config(Config{Listen: "127.0.0.1"}).Open(t, 2)
	l, err := trs[0].Listen(t.Context())
	require.NoError(t, err)

	// The timeouts are short enough to expire at different points of the dial and the handshake.
	random := testenv.Rand(t)
	timeouts := 0
	for range 500 {
		timeout := time.Duration(random.IntN(200)) * time.Microsecond
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		_, err := trs[1].Dial(ctx, l.Addr(), transport.Peer{Rank: 0}) // never accepted
		if errors.Is(err, context.DeadlineExceeded) {
			require.Error(t, ctx.Err(), err)
			timeouts++
		}
		cancel()
	}
	require.NotZero(t, timeouts)

	l.Close()
	trs[0].Close()
	trs[1].Close()
}

// TestKeepAlive checks that the kernel gives up on a silent host soon after the limit, and never before it.
func TestKeepAlive(t *testing.T) {
	for _, limit := range []time.Duration{3 * time.Second, 20 * time.Second, 635 * time.Second, time.Hour, 1000 * time.Hour} {
		k := keepAlive(limit)
		total := k.Idle + time.Duration(k.Count)*k.Interval
		require.GreaterOrEqual(t, total, limit, "%v: %+v", limit, k)
		require.LessOrEqual(t, total, limit+k.Idle+k.Interval, "%v: %+v", limit, k)
		require.LessOrEqual(t, k.Idle, 5*time.Second)
	}
}
