package redial

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// A network models a kernel that doubles the pause between connection requests.
type network struct {
	upAt      time.Time
	roundTrip time.Duration
	open      atomic.Int32 // connections
}

type conn struct {
	net.Conn
	n *network
}

func (c conn) Close() error {
	c.n.open.Add(-1)
	return nil
}

func (n *network) attempt(ctx context.Context) (net.Conn, error) {
	for pause := time.Second; time.Now().Before(n.upAt) && ctx.Err() == nil; pause *= 2 {
		sleep.For(ctx, pause)
	}
	if !sleep.For(ctx, n.roundTrip) {
		return nil, ctx.Err()
	}
	n.open.Add(1)
	return conn{n: n}, nil
}

func TestConnectsSoonAfterOutage(t *testing.T) {
	for outage := time.Duration(0); outage < 20*time.Second; outage += 100 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			n := &network{upAt: time.Now().Add(outage), roundTrip: time.Millisecond}
			_, err := race(t.Context(), n.attempt)

			require.NoError(t, err)
			assert.LessOrEqual(t, time.Since(n.upAt), Interval, "after an outage of %v", outage)
			assert.EqualValues(t, 1, n.open.Load())
		})
	}
}

func TestLongRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{roundTrip: 3 * Interval}
		_, err := race(t.Context(), n.attempt)
		require.NoError(t, err)
	})
}

func TestContextEndsDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		n := &network{upAt: time.Now().Add(time.Hour), roundTrip: time.Millisecond}
		_, err := race(ctx, n.attempt)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// A host that refuses is an answer that callers wait for, also when it follows an outage.
func TestRefusalAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &network{upAt: time.Now().Add(8 * time.Second), roundTrip: time.Millisecond}
		refuse := func(ctx context.Context) (net.Conn, error) {
			if _, err := n.attempt(ctx); err != nil {
				return nil, err
			}
			return nil, syscall.ECONNREFUSED
		}

		_, err := race(t.Context(), refuse)
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
		assert.LessOrEqual(t, time.Since(n.upAt), Interval)
	})
}
