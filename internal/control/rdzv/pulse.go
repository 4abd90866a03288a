package rdzv

import (
	"bytes"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/standin"
)

// A process with thousands of runnable goroutines per P cannot answer in time: a goroutine that the
// network wakes, or that is preempted, waits for a whole round of the scheduler, which may exceed the
// TTL. Only one that a timer starts runs at once. Such a process therefore sends pulses from timers,
// which tell its peer that it is alive but behind. While the runtime runs no goroutines at all, the
// stand-in sends them; see package standin.
//
// Sending a pulse must not take a lock, not even that of the TLS connection, because the goroutine that holds
// the lock may be waiting for its turn too. A pulse is therefore a single byte that is written to the socket
// underneath TLS, and may appear anywhere in the stream. If that byte occurs in the data, it is escaped as in
// PPP (RFC 1662, section 4.2).
//
// A live client that gives up a connection ends it with a lone escapeByte, which is not data. The server can thus tell
// that client from one that has hung up, which is what a process does when it exits.
const (
	pulseByte  = standin.Sign
	escapeByte = 0xfe
	escapeMask = 0x20
)

// pulseConn is a connection that also carries pulses. Any number of goroutines may call pulse while
// one reads and one writes.
type pulseConn struct {
	net.Conn
	created   time.Time
	lastPulse atomic.Int64 // when one was sent, in nanoseconds since created
	hungUp    atomic.Bool  // the peer has ended the stream, and not with an escapeByte

	// Used only by the reader.
	onPulse func()
	escaped bool // the last byte of data was escapeByte

	writing   sync.Mutex // keeps abandon from writing in the middle of the data
	truncated bool       // a write has stopped midway; guarded by writing

	covering sync.Mutex // guards the fields below
	cover    *standin.Cover
	closed   bool
}

func newPulseConn(conn net.Conn) *pulseConn {
	return &pulseConn{Conn: conn, created: time.Now(), onPulse: ignoreProgress}
}

// coverFor makes the stand-in send pulses on c, often enough for a peer that tolerates silence for the given time. It
// may be called again with a shorter time. Afterward, only c.Close may close the underlying connection.
func (c *pulseConn) coverFor(patience time.Duration) {
	c.covering.Lock()
	defer c.covering.Unlock()

	if c.cover == nil && !c.closed {
		c.cover = standin.New(c.Conn, patience)
	}
	c.cover.Shorten(patience)
}

// Close closes the underlying connection.
func (c *pulseConn) Close() error {
	c.covering.Lock()
	c.closed = true
	c.cover.Release()
	c.covering.Unlock()

	return c.Conn.Close()
}

// abandon closes c, and tells the peer that this process is still alive.
func (c *pulseConn) abandon() {
	c.SetWriteDeadline(time.Now()) // interrupts a write
	c.writing.Lock()
	defer c.writing.Unlock()

	if !c.truncated {
		writeDirectly(c.Conn, escapeByte)
	}
	c.Close()
}

// Write writes p in escaped form.
func (c *pulseConn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()

	if n, err := c.Conn.Write(escape(p)); err != nil {
		c.truncated = c.truncated || n > 0
		return 0, err
	}
	return len(p), nil
}

func escape(p []byte) []byte {
	special := bytes.Count(p, []byte{pulseByte}) + bytes.Count(p, []byte{escapeByte})
	if special == 0 {
		return p
	}

	escaped := make([]byte, 0, len(p)+special)
	for _, b := range p {
		if b == pulseByte || b == escapeByte {
			escaped = append(escaped, escapeByte, b^escapeMask)
		} else {
			escaped = append(escaped, b)
		}
	}
	return escaped
}

// Read waits for data, and calls onPulse for the pulses that arrive meanwhile.
func (c *pulseConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if bytes.IndexByte(p[:n], pulseByte) >= 0 {
			c.onPulse()
		}

		n = c.unescape(p[:n])
		if isHangup(err) && !c.escaped {
			c.hungUp.Store(true)
		}
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
	}
}

// unescape decodes p in place, drops its pulses, and returns the new length.
func (c *pulseConn) unescape(p []byte) int {
	n := 0
	for _, b := range p {
		switch {
		case b == pulseByte:
			continue
		case c.escaped:
			c.escaped = false
			b ^= escapeMask
		case b == escapeByte:
			c.escaped = true
			continue
		}
		p[n] = b
		n++
	}
	return n
}

// pulse sends a pulse, unless it has sent one within the given time.
func (c *pulseConn) pulse(unlessWithin time.Duration) {
	now := time.Since(c.created)
	if now-time.Duration(c.lastPulse.Load()) < unlessWithin {
		return
	}
	writeDirectly(c.Conn, pulseByte)
	c.lastPulse.Store(int64(now))
}
