package inproc

import (
	"context"
	"crypto/subtle"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

const (
	driverName        = "inproc"
	defaultQueueDepth = 256
	minQueueDepth     = 4 // required by the transport contract
	maxMessage        = 1 << 30
	noPeer            = -1 // OpError.Peer of an operation that involves no peer
)

// Config describes the links of a Network. The zero value delivers messages immediately.
type Config struct {
	// Latency is the time from the last byte's departure to its arrival.
	Latency time.Duration
	// Bandwidth is the rate in bytes per second at which a rank sends. Its connections share it, as
	// they would share a NIC. Zero means unlimited.
	Bandwidth float64
	// QueueDepth is the maximum number of outstanding sends, and separately of receives, per Conn.
	// The default is 256 and the minimum is 4.
	QueueDepth int
}

// Network is a [transport.Driver] that connects ranks within this process. It supports any number
// of jobs and is safe for concurrent use. It must be created with [NewNetwork].
type Network struct {
	cfg Config
	id  uint64 // random, so that it is unique across processes

	mu   sync.Mutex
	jobs map[uint64]*job // by Identity.Job; a job exists while one of its ranks is open
}

// NewNetwork returns an empty Network.
func NewNetwork(cfg Config) *Network {
	if cfg.QueueDepth <= 0 {
		cfg.QueueDepth = defaultQueueDepth
	}
	cfg.QueueDepth = max(cfg.QueueDepth, minQueueDepth)
	return &Network{cfg: cfg, id: rand.Uint64(), jobs: map[uint64]*job{}}
}

// Name returns "inproc".
func (n *Network) Name() string { return driverName }

// Open joins the Network as id.Rank of id.Job, which must not be open already.
func (n *Network) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if err := ctx.Err(); err != nil {
		return nil, opError("open", noPeer, err)
	}
	if n.jobs == nil {
		return nil, invalid("open", noPeer, "the Network is a zero value; create it with NewNetwork")
	}
	if id.Rank < 0 || id.Rank >= id.WorldSize {
		return nil, invalid("open", noPeer, "rank %d is out of range for world size %d", id.Rank, id.WorldSize)
	}
	if id.Logger == nil {
		id.Logger = slog.New(slog.DiscardHandler)
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	j := n.jobs[id.Job]
	if j == nil {
		j = newJob(n, id.Job)
		n.jobs[id.Job] = j
	}

	if j.ranks[id.Rank] != nil {
		return nil, invalid("open", noPeer, "rank %d is already open", id.Rank)
	}
	t := newTransport(j, id)
	j.ranks[id.Rank] = t
	return t, nil
}

// modeled reports whether the Network simulates latency or bandwidth.
func (n *Network) modeled() bool {
	return n.cfg.Latency > 0 || n.cfg.Bandwidth > 0
}

// addr returns the listener address of rank.
func (n *Network) addr(rank int) string { return fmt.Sprintf("inproc:%x/%d", n.id, rank) }

// job holds the ranks with the same Identity.Job. Network.mu guards its maps and listenerAdded.
type job struct {
	net           *Network
	number        uint64 // Identity.Job
	ranks         map[int]*inprocTransport
	listeners     map[int]*listener // each rank's most recent listener, even if closed
	listenerAdded chan struct{}     // closed and replaced by addListener
	sharedState   sharedState
}

func newJob(n *Network, number uint64) *job {
	return &job{
		net:           n,
		number:        number,
		ranks:         map[int]*inprocTransport{},
		listeners:     map[int]*listener{},
		listenerAdded: make(chan struct{}),
		sharedState:   newSharedState(),
	}
}

// remove removes t from the job so that its rank can be opened again. The last rank also removes
// the job from the Network.
func (j *job) remove(t *inprocTransport) {
	j.net.mu.Lock()
	defer j.net.mu.Unlock()

	// If t is closed for the second time, the rank or the job may have a successor, which must stay.
	if j.ranks[t.id.Rank] == t {
		delete(j.ranks, t.id.Rank)
	}
	if len(j.ranks) == 0 && j.net.jobs[j.number] == j {
		delete(j.net.jobs, j.number)
	}
}

// addListener publishes l and wakes the dialers that wait for a listener.
func (j *job) addListener(l *listener) {
	j.net.mu.Lock()
	defer j.net.mu.Unlock()

	j.listeners[l.t.id.Rank] = l
	close(j.listenerAdded)
	j.listenerAdded = make(chan struct{})
}

// listener returns rank's most recent listener, or nil, and a channel that the next addListener
// closes.
func (j *job) listener(rank int) (l *listener, listenerAdded <-chan struct{}) {
	j.net.mu.Lock()
	defer j.net.mu.Unlock()
	return j.listeners[rank], j.listenerAdded
}

// sameJob reports whether a and b have the same job, world size and token.
func sameJob(a, b transport.Identity) bool {
	return a.Job == b.Job && a.WorldSize == b.WorldSize && subtle.ConstantTimeCompare(a.Token, b.Token) == 1
}

// invalid returns an OpError that wraps ErrInvalid.
func invalid(op string, peer int, format string, args ...any) error {
	return opError(op, peer, fmt.Errorf("%w: %s", transport.ErrInvalid, fmt.Sprintf(format, args...)))
}

func opError(op string, peer int, err error) error {
	return &transport.OpError{Transport: driverName, Op: op, Peer: peer, Err: err}
}
