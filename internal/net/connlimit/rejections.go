package connlimit

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"
)

// RejectionLog rate-limits log messages about rejected connections. Each message includes the
// number of rejections since the previous one.
type RejectionLog struct {
	// Interval is the minimum time between messages.
	Interval time.Duration

	mu       sync.Mutex
	next     time.Time // earliest time of the next message
	unlogged int
}

// Record counts a rejected connection and logs msg as a warning, subject to the rate limit.
func (r *RejectionLog) Record(log *slog.Logger, msg string, from net.Addr, reason error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.unlogged++
	now := time.Now()
	if now.Before(r.next) {
		return
	}

	r.next = now.Add(r.Interval)
	log.LogAttrs(context.Background(), slog.LevelWarn, msg,
		slog.String("from", from.String()), slog.String("reason", reason.Error()), slog.Int("refused", r.unlogged))
	r.unlogged = 0
}
