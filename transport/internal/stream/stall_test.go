//go:build unix

package stream

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// A path models a kernel that has sent data at time 0, and the network behind it. It runs in virtual time.
type path struct {
	peerTimeout time.Duration
	rto         time.Duration // the first pause before a retransmission; it doubles up to two minutes

	// These report whether a packet gets through at the given time.
	passesData, passesProbe func(time.Duration) bool
}

func always(time.Duration) bool { return true }
func never(time.Duration) bool  { return false }

func after(outage time.Duration) func(time.Duration) bool {
	return func(at time.Duration) bool { return at >= outage }
}

// halfOfPackets passes packets at random. A probe and a check may call it at the same time.
func halfOfPackets(t *testing.T) func(time.Duration) bool {
	var mu sync.Mutex
	random := testenv.Rand(t)
	return func(time.Duration) bool {
		mu.Lock()
		defer mu.Unlock()
		return random.IntN(2) == 0
	}
}

// run returns when the data is acknowledged or the connection fails.
func (p path) run(t *testing.T) (elapsed time.Duration, err error) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		acks := AckState{Due: true}
		pause, nextRetry := p.rto, p.rto
		ackState := func(int) AckState {
			for acks.Due && nextRetry <= time.Since(start) {
				acks.Retries++
				acks.Due = !p.passesData(nextRetry)
				pause = min(2*pause, 2*time.Minute)
				nextRetry += pause
			}
			return acks
		}
		probe := func(ctx context.Context, _ string) ProbeResult {
			result := AnsweredAtOnce
			for !p.passesProbe(time.Since(start)) {
				if !sleep.For(ctx, time.Second/2) {
					return Unanswered
				}
				result = AnsweredLate
			}
			return result
		}

		s := newBusySocket(Config{AckState: ackState, Probe: probe}, p.peerTimeout)
		defer s.endStall()
		for err == nil && acks.Due {
			sleep.For(t.Context(), p.peerTimeout/checksPerTimeout)
			err = s.checkStall(true)
			synctest.Wait()
		}
		elapsed = time.Since(start)
	})
	return elapsed, err
}

// newBusySocket returns a socket without a descriptor that has a frame to write.
func newBusySocket(cfg Config, peerTimeout time.Duration) *socket {
	s := &socket{t: Open(cfg, transport.Identity{PeerTimeout: peerTimeout})}
	s.t.conns = append(s.t.conns, connOn(s, transport.Peer{}))
	s.tx.frames.Push()
	return s
}

var (
	peerTimeouts = []time.Duration{2 * time.Second, 10 * time.Second, time.Minute, 10 * time.Minute}
	// The first is Linux's minimum. With the others, a retransmission just misses the end of an outage of 8 s.
	retransmissionTimeouts = []time.Duration{200 * time.Millisecond, 257 * time.Millisecond, 533 * time.Millisecond, 1140 * time.Millisecond}
)

// forEachPath calls test with paths that lack their functions.
func forEachPath(test func(p path)) {
	for _, peerTimeout := range peerTimeouts {
		for _, rto := range retransmissionTimeouts {
			test(path{peerTimeout: peerTimeout, rto: rto})
		}
	}
}

func TestOutageIsSurvived(t *testing.T) {
	forEachPath(func(p path) {
		for tenths := range 9 {
			outage := p.peerTimeout * time.Duration(tenths) / 10
			p.passesData = after(outage)

			p.passesProbe = after(outage)
			_, err := p.run(t)
			require.NoError(t, err, "outage of %v on %+v", outage, p)

			p.passesProbe = always
			_, err = p.run(t)
			require.NoError(t, err, "outage of %v of only this connection on %+v", outage, p)
		}
	})
}

// The second outage takes the first retransmission after the first one.
func TestRepeatedOutageIsSurvived(t *testing.T) {
	passes := func(at time.Duration) bool { return at >= 8*time.Second && at < 12*time.Second || at >= 14*time.Second }
	p := path{peerTimeout: 10 * time.Second, rto: 200 * time.Millisecond, passesData: passes, passesProbe: passes}
	_, err := p.run(t)
	require.NoError(t, err)
}

// After an outage, further retransmissions can be lost by chance. The probes then show that the path is lossy.
func TestLossIsNoDeadConnection(t *testing.T) {
	passesByChance := halfOfPackets(t)
	const runs = 300
	for _, peerTimeout := range []time.Duration{10 * time.Second, time.Minute} {
		passes := func(at time.Duration) bool { return at >= peerTimeout*4/5 && passesByChance(at) }
		p := path{peerTimeout: peerTimeout, rto: 200 * time.Millisecond, passesData: passes, passesProbe: passes}

		failures := 0
		for range runs {
			if _, err := p.run(t); err != nil {
				failures++
			}
		}
		assert.Less(t, failures, runs/30, "with half of all round trips lost and a timeout of %v", peerTimeout)
	}
}

func TestUnreachableHostIsFound(t *testing.T) {
	forEachPath(func(p path) {
		p.passesData = never
		p.passesProbe = never
		elapsed, err := p.run(t)

		require.ErrorIs(t, err, transport.ErrPeerLost)
		assert.ErrorContains(t, err, "does not respond")
		assert.Greater(t, elapsed, p.peerTimeout*9/8, "the failure detector must come first")
		assert.Less(t, elapsed, p.peerTimeout*6/5)
	})
}

func TestDeadConnectionIsFound(t *testing.T) {
	forEachPath(func(p path) {
		p.passesData = never
		p.passesProbe = always
		elapsed, err := p.run(t)

		require.ErrorIs(t, err, transport.ErrPeerLost)
		assert.ErrorContains(t, err, "MTU")
		assert.Greater(t, elapsed, p.peerTimeout)
		assert.Less(t, elapsed, 2*p.peerTimeout+4*p.rto)
	})
}

func TestDeadConnectionOnLossyPathIsFound(t *testing.T) {
	p := path{peerTimeout: 10 * time.Second, rto: 200 * time.Millisecond, passesData: never, passesProbe: halfOfPackets(t)}
	elapsed, err := p.run(t)

	require.ErrorIs(t, err, transport.ErrPeerLost)
	assert.Less(t, elapsed, 20*time.Minute)
}

// The backoff is capped only while data is stalled and the peer has room for it.
func TestHurry(t *testing.T) {
	acks := AckState{Due: true, Retransmitting: true}
	hurried := false
	s := newBusySocket(Config{
		AckState: func(int) AckState { return acks },
		Hurry:    func(_ int, on bool) { hurried = on },
		Probe:    func(context.Context, string) ProbeResult { return AnsweredAtOnce },
	}, time.Minute)
	hurriedAfterCheck := func() bool {
		require.NoError(t, s.checkStall(true))
		return hurried
	}

	assert.False(t, hurriedAfterCheck(), "data that has just been sent")
	assert.True(t, hurriedAfterCheck())
	acks.Retransmitting = false
	assert.False(t, hurriedAfterCheck(), "a full window")
	acks.Retransmitting = true
	assert.True(t, hurriedAfterCheck())
	acks.Acked++
	assert.False(t, hurriedAfterCheck(), "progress")
}

func TestSlowPeerIsNotLost(t *testing.T) {
	var acks AckState
	s := newBusySocket(Config{AckState: func(int) AckState { return acks }}, time.Minute)
	for range 10 * silenceLimit {
		require.NoError(t, s.checkStall(true), "a peer that has acknowledged everything")
	}

	acks.Due = true
	for range 10 * silenceLimit {
		acks.Acked++
		require.NoError(t, s.checkStall(true), "a peer that acknowledges slowly")
	}
}

// An hour between two checks, as after SIGSTOP, counts as one interval.
func TestSuspensionIsNotAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{
			AckState: func(int) AckState { return AckState{Due: true} },
			Probe:    func(context.Context, string) ProbeResult { return Unanswered },
		}
		s := newBusySocket(cfg, time.Minute)
		for range silenceLimit {
			sleep.For(t.Context(), time.Hour)
			require.NoError(t, s.checkStall(true))
		}
	})
}

// The checks cost nothing once the owner has left and the data has arrived, although a receive stays posted.
func TestChecksEndWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var samples atomic.Int32
		const queuedSamples = 5
		ackState := func(int) AckState { return AckState{Queued: samples.Add(1) <= queuedSamples} }
		c := connOn(&socket{t: Open(Config{AckState: ackState}, transport.Identity{}), inFlight: true}, transport.Peer{})
		c.recvs.Push()
		c.t.conns = append(c.t.conns, c)

		c.t.mu.Lock()
		c.t.notePoll()
		c.t.mu.Unlock()
		sleep.For(t.Context(), time.Hour)
		require.EqualValues(t, queuedSamples+1, samples.Load())
	})
}

// addrConn is a connection that has only addresses.
type addrConn struct {
	net.Conn
	local, remote net.TCPAddr
}

func (c *addrConn) LocalAddr() net.Addr  { return &c.local }
func (c *addrConn) RemoteAddr() net.Addr { return &c.remote }

func TestProbeAvoidsEphemeralPorts(t *testing.T) {
	listening := net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 29100}
	dialing := net.TCPAddr{IP: net.IPv4(10, 0, 0, 2), Port: 51234}
	assert.Equal(t, "10.0.0.1:29100", probeAddr(&addrConn{local: dialing, remote: listening}, true))
	assert.Equal(t, "10.0.0.2:29100", probeAddr(&addrConn{local: listening, remote: dialing}, false))
}
