package connlimit

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"
)

// Refusals are connections that were turned away. The log gets a line for the first, and
// then one now and then, with how many there were.
type Refusals struct {
	// Every is how long the log is left alone after a line.
	Every time.Duration

	mu     sync.Mutex
	next   time.Time // of a line
	untold int
}

// Note counts a connection from an address, and writes what to log when it is time for a line.
func (r *Refusals) Note(log *slog.Logger, what string, from net.Addr, reason error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.untold++
	if now := time.Now(); !now.Before(r.next) {
		r.next = now.Add(r.Every)
		log.LogAttrs(context.Background(), slog.LevelWarn, what,
			slog.String("from", from.String()), slog.String("reason", reason.Error()), slog.Int("refused", r.untold))
		r.untold = 0
	}
}
