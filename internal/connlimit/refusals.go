package connlimit

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"
)

// RejectionLog are connections that were turned away. The log gets a line for the first, and
// then one now and then, with how many there were.
type RejectionLog struct {
	// Interval is how long the log is left alone after a line.
	Interval time.Duration

	mu       sync.Mutex
	next     time.Time // of a line
	unlogged int
}

// Record counts a connection from an address, and writes what to log when it is time for a line.
func (r *RejectionLog) Record(log *slog.Logger, msg string, from net.Addr, reason error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unlogged++
	if now := time.Now(); !now.Before(r.next) {
		r.next = now.Add(r.Interval)
		log.LogAttrs(context.Background(), slog.LevelWarn, msg,
			slog.String("from", from.String()), slog.String("reason", reason.Error()), slog.Int("refused", r.unlogged))
		r.unlogged = 0
	}
}
