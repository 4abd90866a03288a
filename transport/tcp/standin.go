//go:build unix

package tcp

import (
	"net"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/standin"
)

// A coveredListener tells its dialers that this process is alive while the Go runtime cannot run goroutines; see
// package standin. A ping is then the only sign of life if the store is etcd, or is gone.
type coveredListener struct {
	net.Listener
	covers []*standin.Cover
}

func newCoveredListener(l net.Listener, peerTimeout time.Duration) *coveredListener {
	// The first ping comes about one peer timeout after the process has fallen silent, but waits for only an eighth of
	// that. With this patience, the stand-in answers within half of that wait.
	patience := peerTimeout / 2

	covered := &coveredListener{Listener: l}
	for _, socket := range connlimit.Sockets(l) {
		covered.covers = append(covered.covers, standin.New(socket, patience))
	}
	return covered
}

func (l *coveredListener) Close() error {
	for _, c := range l.covers {
		c.Release()
	}
	return l.Listener.Close()
}
