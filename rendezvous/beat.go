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

// The server asks each client several times in silenceLimit whether it runs, and
// the client answers. So both notice a peer that is frozen, or whose machine or
// network died, within 11 s. A peer whose process ended is noticed
// at once, because its kernel says so.
//
// Where processes lack processor time, all wait longer for others. The server
// measures how late it is itself and how long the clients take to answer, and
// tells them. Who waits for a processor of the same machine is not given up.
const (
	defaultHeartbeatTimeout = 8 * time.Second
	heartbeatsPerTimeout    = 4
	ticksPerTimeout         = 20 // looks of the server at its clients
	lagFactor               = 4  // what one's own lateness allows to others
)

// closeTimeout is how long a closing end waits for the other to take note.
const closeTimeout = time.Second

// errHeartbeatTimeout says that the other end has said nothing for too long.
var errHeartbeatTimeout = errors.New("it has not answered for 8 s: it is stopped by a debugger, paused or swapping, or its host cannot be reached")

// lagMeter is how late a goroutine that should run every so often does so. It
// forgets slowly, because who is short of processor time is so for a while.
type lagMeter struct {
	interval time.Duration
	last     atomic.Int64 // the last time it ran, since start
	worst    atomic.Int64
	start    time.Time
	// meanRTT is how long the clients have taken to answer lately, on average. One that is
	// frozen changes little: it does not answer.
	meanRTT atomic.Int64
}

func newLagMeter(interval time.Duration) *lagMeter {
	return &lagMeter{interval: interval, start: time.Now()}
}

// tick says that the goroutine runs.
func (l *lagMeter) tick() {
	worst := l.local()
	l.last.Store(int64(time.Since(l.start)))
	l.worst.Store(int64(worst) * 9 / 10)
}

// local is how late the goroutine is, or was a while ago.
func (l *lagMeter) local() time.Duration {
	lag := time.Since(l.start) - time.Duration(l.last.Load()) - l.interval
	return max(lag, time.Duration(l.worst.Load()))
}

// timestamp is the time since start in milliseconds, which beats carry.
func (l *lagMeter) timestamp() uint32 { return uint32(time.Since(l.start).Milliseconds()) }

// recordReply says that a client has answered the beat with that stamp.
func (l *lagMeter) recordReply(timestamp uint32) {
	took := min(time.Duration(l.timestamp()-timestamp)*time.Millisecond, defaultHeartbeatTimeout)
	l.meanRTT.Add(int64(took-time.Duration(l.meanRTT.Load())) / 16) // a lost update does no harm
}

// overall is how late processes are, this one and the clients.
func (l *lagMeter) overall() time.Duration { return max(l.local(), 2*time.Duration(l.meanRTT.Load())) }

// heartbeatLoop asks all clients whether they run, and gives up those that do not answer,
// until the server closes.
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

// heartbeat asks the client whether it runs when that is due, and gives it up when it
// has been silent for more than limit. Only Server.beat calls it.
func (s *session) heartbeat(ping frame, timeout, lag time.Duration) {
	now := time.Since(s.server.lag.start)
	if lastSeen := s.lastSeen.Load(); now-time.Duration(lastSeen) > timeout+lagFactor*lag {
		if isCPUStarved(s.conn, s.client) {
			s.lastSeen.CompareAndSwap(lastSeen, int64(now-timeout*3/4)) // look again soon
		} else if !s.timedOut.Swap(true) {
			s.server.table.disconnect(&s.owner, reasonTimeout)
			s.beginClose(frame{op: opDrop, value: []byte("this process has not answered for 8 s, because it did not run or its host heard nothing, and the others have given it up")})
		}
		return
	}
	if now-s.lastPing >= timeout/heartbeatsPerTimeout {
		s.lastPing = now
		s.out.send(ping)
	}
}

// abortAfterStall ends a server that did not run for so long that its clients leave: they
// have blamed this process, which must not now blame them.
func (s *Server) abortAfterStall(lag time.Duration) {
	reason := fmt.Sprintf("this process, which serves the store, did not run for about %v, and the others have given it up", lag.Round(time.Second))
	s.config.Log.Warn("rendezvous store ends", "reason", reason)
	s.shutdown(frame{op: opAbort, value: []byte(reason)})
}

// markAlive says that the client is alive: it has answered a beat, or it is sending or
// taking a long frame. What else it sends proves nothing about what it receives.
func (s *session) markAlive() { s.lastSeen.Store(int64(time.Since(s.server.lag.start))) }

// failureDetector reads what a server sends, and notices when it falls silent.
type failureDetector struct {
	conn    net.Conn
	server  hello
	timeout time.Duration
	lag     time.Duration // the server, by its own words
	stall   time.Duration // this process, when it last did not run in time
	resumed time.Time     // from that
}

// Read answers errSilent when nothing comes for too long. What came while this
// process itself did not run counts: it is there when the time is up.
func (e *failureDetector) Read(p []byte) (int, error) {
	timeout := e.timeout + lagFactor*e.lag
	for retry := false; ; retry = true {
		deadline := time.Now().Add(timeout)
		e.conn.SetReadDeadline(deadline)
		n, err := e.conn.Read(p)
		stall := time.Since(deadline)
		if stall > 0 {
			e.stall, e.resumed = stall, time.Now()
		}
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		if retry && !isCPUStarved(e.conn, e.server) {
			return 0, errHeartbeatTimeout
		}
		timeout = e.timeout/10 + min(stall, e.timeout)
	}
}

// recentlyStalled says that this process did not run for long until just now, so that
// others may have given it up.
func (e *failureDetector) recentlyStalled() bool {
	return e.stall > e.timeout/2 && time.Since(e.resumed) < e.timeout
}
