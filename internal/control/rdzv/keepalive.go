package rdzv

import (
	"context"
	"errors"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

const (
	// ticksPerTTL is the minimum number of checks of a lease per TTL. The client measures silence by counting
	// these ticks instead of reading the clock, so a suspension of this process counts as one tick, however long
	// it lasts.
	ticksPerTTL = 8
	// maxTick is the longest interval between renewals. With a long TTL, a firewall might otherwise drop the
	// connection as idle.
	maxTick = 7500 * time.Millisecond
	// ticksPerAnswer is the time that the server has to answer a renewal.
	ticksPerAnswer = 2
	// idleTTL replaces the lease TTL in keepAlive while the client has no leases.
	idleTTL = 16 * time.Second
)

var errSilent = errors.New("the server does not respond")

// RenewalInterval returns the interval at which a client checks and renews a lease. The lease can therefore end
// that much sooner than ttl after its holder has fallen silent.
func RenewalInterval(ttl time.Duration) time.Duration { return min(ttl/ticksPerTTL, maxTick) }

// answerTimeout returns how long a client with a lease of ttl waits for a sign of life from the server.
func answerTimeout(ttl time.Duration) time.Duration { return ticksPerAnswer * RenewalInterval(ttl) }

// keepAlive is the client's side of a lease. It renews the lease, and replaces a connection on which
// a renewal goes unanswered. One goroutine owns it and makes all transitions, on ticks:
//
//	                   a tick: send a renewal
//	answered ----------------------------------------------> waiting --2 ticks--> fail the connection
//	    ^                                                       |
//	    +------------ a sign of life, or a new connection ------+
//
//	any --no sign of life for the TTL, on any connection--> the client gives up the lease
//
// With a TTL of 10 s, a tick is 1.25 s. The client reconnects if a renewal has no answer after 2.5 s, and
// gives up the lease after 10 s without any sign of life.
//
// While it waits for an answer, the client sends no further renewals. A client that can send but not receive
// therefore loses its lease on the server too. In a busy process, each tick also waits until the reader has
// had its turn (awaitReader), and pulses keep the lease alive meanwhile (pulse.go).
//
// Each client also has a keepAlive for lease 0, which monitors the connection while there are no
// leases and never gives up.
type keepAlive struct {
	client *client
	lease  LeaseID
	ttl    time.Duration

	signsOfLife uint64        // the client's counter at the last tick
	silent      time.Duration // since the counter last changed
	waitingOn   *clientConn   // has been silent since the last renewal; nil once answered
	ticks       int           // since the last renewal
}

func newKeepAlive(c *client, id LeaseID, ttl time.Duration) *keepAlive {
	return &keepAlive{client: c, lease: id, ttl: ttl, signsOfLife: c.signsOfLife.Load()}
}

// run returns when ctx is done or the client gives up the lease.
func (k *keepAlive) run(ctx context.Context) {
	tick := RenewalInterval(k.ttl)
	for {
		start := time.Now()
		if !sleep.For(ctx, tick) {
			return
		}
		late := time.Since(start) > 2*tick
		k.client.busy.postpone()
		k.awaitReader()

		k.client.mu.Lock()
		cc := k.client.conn
		hasLeases := len(k.client.leases) > 0
		k.client.mu.Unlock()

		k.advance(tick)
		if unanswered := cc == nil || k.waitingOn != nil; unanswered && k.client.current.Load().held() {
			k.silent = 0
			k.ticks = 0
		}
		redundant := k.lease == 0 && hasLeases // their renewals already test the connection
		if cc != nil && !redundant {
			k.renewOrFail(cc, late)
		}

		if k.lease != 0 && k.silent >= k.ttl {
			// Give up the lease, and close the connection too. The server does not expire the lease of a local client
			// that is connected and waiting for a CPU, so the lease could otherwise live on there.
			if cc != nil {
				cc.fail(errSilent)
			}
			return
		}
	}
}

// awaitReader gives the connection's goroutines a turn if a renewal is unanswered, so that the client does not
// blame the server for a delay in this process.
func (k *keepAlive) awaitReader() {
	for range 2 { // for the writer, and then for the reader
		answered := k.waitingOn == nil || k.client.signsOfLife.Load() != k.signsOfLife
		if answered {
			return
		}
		runclock.Yield()
	}
}

// advance notes any sign of life since the last tick, and counts this one.
func (k *keepAlive) advance(tick time.Duration) {
	if n := k.client.signsOfLife.Load(); n != k.signsOfLife {
		k.signsOfLife = n
		k.silent = 0
		k.waitingOn = nil
	}
	k.silent += tick
	k.ticks++
}

// renewOrFail makes the transition that is due on cc, if any. late means that this process was
// suspended or starved during the tick.
func (k *keepAlive) renewOrFail(cc *clientConn, late bool) {
	waiting := k.waitingOn == cc // a renewal that was sent on an earlier connection does not count
	if !waiting {
		cc.send(frame{op: opRenew, lease: k.lease})
		k.waitingOn = cc
		k.ticks = 0
		return
	}

	if k.ticks < ticksPerAnswer {
		return
	}
	if late || cc.server.starved() {
		// The silence proves nothing: the answer may be unread, or the server has yet to run.
		k.silent = 0
		k.ticks = 0
		return
	}
	if !k.hasJustAnswered(cc) {
		cc.fail(errSilent)
	}
}

// hasJustAnswered takes a last look for an answer from a server on this host. That server may have been
// waiting for a CPU until a moment ago, and then have answered. It no longer looks starved, but this client
// has not read the answer yet.
func (k *keepAlive) hasJustAnswered(cc *clientConn) bool {
	if !cc.server.local {
		return false
	}
	sleep.For(cc.ctx, time.Millisecond) // unlike a yield, this makes the runtime poll the network
	k.awaitReader()
	return k.client.signsOfLife.Load() != k.signsOfLife
}
