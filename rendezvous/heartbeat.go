package rendezvous

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// The server sends several heartbeats per timeout period, and each client echoes them. Both sides
// therefore detect a frozen peer, a host failure or a network failure within 11 s. A process exit
// is detected immediately because the kernel closes the connection.
//
// The timeout grows when CPUs are oversubscribed: the server measures its own scheduling delay and
// the clients' response time, and includes this lag in each heartbeat. A runnable process on the
// same host never times out.
const (
	defaultHeartbeatTimeout = 8 * time.Second
	heartbeatsPerTimeout    = 4
	ticksPerTimeout         = 20 // server-side timeout checks per period
	lagFactor               = 4  // the timeout is extended by lagFactor × lag
)

// closeTimeout limits how long a graceful close waits for the peer.
const closeTimeout = time.Second

// errHeartbeatTimeout indicates that the server stopped sending heartbeats.
var errHeartbeatTimeout = errors.New(string(reasonTimeout))

// lagMeter estimates the scheduling delay of a periodic goroutine. The estimate decays slowly
// because CPU contention tends to persist.
type lagMeter struct {
	interval time.Duration
	last     atomic.Int64 // time of the last tick, relative to start
	worst    atomic.Int64
	start    time.Time
	// meanRTT is a moving average of heartbeat round-trip times. A frozen client has little effect
	// on it because it produces no samples.
	meanRTT atomic.Int64
}

func newLagMeter(interval time.Duration) *lagMeter {
	return &lagMeter{interval: interval, start: time.Now()}
}

// tick records one iteration of the periodic goroutine.
func (l *lagMeter) tick() {
	worst := l.local()
	l.last.Store(int64(time.Since(l.start)))
	l.worst.Store(int64(worst) * 9 / 10)
}

// local returns the larger of the current delay and the decayed maximum.
func (l *lagMeter) local() time.Duration {
	lag := time.Since(l.start) - time.Duration(l.last.Load()) - l.interval
	return max(lag, time.Duration(l.worst.Load()))
}

// timestamp returns the milliseconds since start, as sent in heartbeats.
func (l *lagMeter) timestamp() uint32 { return uint32(time.Since(l.start).Milliseconds()) }

// recordReply updates meanRTT from an echoed heartbeat timestamp.
func (l *lagMeter) recordReply(timestamp uint32) {
	took := min(time.Duration(l.timestamp()-timestamp)*time.Millisecond, defaultHeartbeatTimeout)
	l.meanRTT.Add(int64(took-time.Duration(l.meanRTT.Load())) / 16) // racing updates are harmless
}

// overall returns the lag of the server or its clients, whichever is larger.
func (l *lagMeter) overall() time.Duration { return max(l.local(), 2*time.Duration(l.meanRTT.Load())) }

// heartbeatLoop sends heartbeats and drops unresponsive clients until the server closes.
func (s *Server) heartbeatLoop() {
	ticker := time.NewTicker(s.lag.interval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-s.closing:
			return
		}
		s.lag.tick()
		lag := s.lag.overall()
		ping := frame{op: opHeartbeat, id: s.lag.timestamp(), value: binary.BigEndian.AppendUint32(nil, uint32(lag.Milliseconds()))}
		s.mu.Lock()
		for _, session := range s.sessions {
			if session != nil {
				session.heartbeat(ping, s.config.heartbeatTimeout, lag)
			}
		}
		s.mu.Unlock()
	}
}

// heartbeat sends ping if it is due, or drops the client if it has timed out. Only
// Server.heartbeatLoop calls it.
func (s *session) heartbeat(ping frame, timeout, lag time.Duration) {
	now := time.Since(s.server.lag.start)
	if lastSeen := s.lastSeen.Load(); now-time.Duration(lastSeen) > timeout+lagFactor*lag {
		if isCPUStarved(s.conn, s.client) {
			s.lastSeen.CompareAndSwap(lastSeen, int64(now-timeout*3/4)) // check again soon
		} else if !s.timedOut.Swap(true) {
			s.server.table.disconnect(&s.owner, reasonTimeout)
			const reason = "this process was declared failed after missing heartbeats for 8 s (stalled or unreachable)"
			s.beginClose(frame{op: opDrop, value: []byte(reason)})
		}
		return
	}
	if now-s.lastPing >= timeout/heartbeatsPerTimeout {
		s.lastPing = now
		s.out.send(ping)
	}
}

// abortAfterStall shuts down a server that stalled until its clients timed out. They have declared
// this process failed, so it must not report their disconnects as failures.
func (s *Server) abortAfterStall(lag time.Duration) {
	reason := fmt.Sprintf("the store server process was declared failed after stalling for about %v", lag.Round(time.Second))
	s.config.Log.Warn("rendezvous store is shutting down", "reason", reason)
	s.shutdown(frame{op: opAbort, value: []byte(reason)})
}

// markAlive resets the client's timeout after a heartbeat reply or progress on a large frame.
// Ordinary requests do not count, since they do not show that the client can receive.
func (s *session) markAlive() { s.lastSeen.Store(int64(time.Since(s.server.lag.start))) }

// failureDetector wraps reads from the server and detects heartbeat timeouts.
type failureDetector struct {
	conn    net.Conn
	server  hello
	timeout time.Duration
	lag     time.Duration // as reported by the server
	stall   time.Duration // how far this process last overshot a read deadline
	resumed time.Time     // when that stall ended
}

// Read returns errHeartbeatTimeout if no data arrives in time. It retries after the first deadline
// to pick up data that arrived while this process was stalled.
func (d *failureDetector) Read(p []byte) (int, error) {
	timeout := d.timeout + lagFactor*d.lag
	for retry := false; ; retry = true {
		deadline := time.Now().Add(timeout)
		d.conn.SetReadDeadline(deadline)
		n, err := d.conn.Read(p)
		stall := time.Since(deadline)
		if stall > 0 {
			d.stall, d.resumed = stall, time.Now()
		}
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		if retry && !isCPUStarved(d.conn, d.server) {
			return 0, errHeartbeatTimeout
		}
		timeout = d.timeout/10 + min(stall, d.timeout)
	}
}

// recentlyStalled reports whether this process has just resumed from a stall long enough for the
// server to have dropped it.
func (d *failureDetector) recentlyStalled() bool {
	return d.stall > d.timeout/2 && time.Since(d.resumed) < d.timeout
}
