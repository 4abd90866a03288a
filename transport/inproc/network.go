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
	defaultQueueDepth = 64
	minQueueDepth     = 4 // the contract's
	maxMessage        = 1 << 30
)

// Config describes the wires of a Network. The zero value is the fastest: no
// model, and the default queue depth.
type Config struct {
	// Latency is the time from the last byte's departure to its arrival.
	Latency time.Duration
	// Bandwidth is in bytes per second, of each direction of each connection.
	// Zero means unlimited.
	Bandwidth float64
	// QueueDepth is how many sends, and how many receives, a Conn holds: at
	// least 4. Zero means 64.
	QueueDepth int
}

// Network is a set of ranks that can reach each other within this process, in any number of
// jobs. It is a transport.Driver and safe for use by all ranks at once.
type Network struct {
	cfg Config
	id  uint64 // random: other processes have Networks, too

	mu   sync.Mutex
	jobs map[uint64]*job
}

// job is the ranks of a Network that are in the same job. The Network's mu guards what is by rank.
type job struct {
	net           *Network
	number        uint64
	ranks         map[int]*Transport
	listeners     map[int]*Listener // the last of each rank, also if it is closed
	listenerAdded chan struct{}     // closed when another rank does
	sharedState   sharedState
}

// NewNetwork makes a Network without ranks.
func NewNetwork(cfg Config) *Network {
	if cfg.QueueDepth <= 0 {
		cfg.QueueDepth = defaultQueueDepth
	}
	cfg.QueueDepth = max(cfg.QueueDepth, minQueueDepth)
	return &Network{cfg: cfg, id: rand.Uint64(), jobs: map[uint64]*job{}}
}

// Name returns "inproc".
func (n *Network) Name() string { return driverName }

// Open joins the Network as id.Rank of id.Job, which must not be open already. The result
// is a *Transport.
func (n *Network) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if err := ctx.Err(); err != nil {
		return nil, &transport.OpError{Transport: driverName, Op: "open", Peer: -1, Err: err}
	}
	if id.Rank < 0 || id.Rank >= id.WorldSize {
		return nil, invalid("open", -1, "rank %d of %d", id.Rank, id.WorldSize)
	}
	if id.Logger == nil {
		id.Logger = slog.New(slog.DiscardHandler)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	j := n.jobs[id.Job]
	if j == nil {
		j = &job{net: n, number: id.Job, ranks: map[int]*Transport{}, sharedState: newSharedState(),
			listeners: map[int]*Listener{}, listenerAdded: make(chan struct{})}
		n.jobs[id.Job] = j
	}
	if j.ranks[id.Rank] != nil {
		return nil, invalid("open", -1, "rank %d is open already", id.Rank)
	}
	t := newTransport(j, id)
	j.ranks[id.Rank] = t
	return t, nil
}

// modeled reports whether messages take time.
func (n *Network) modeled() bool { return n.cfg.Latency > 0 || n.cfg.Bandwidth > 0 }

// addr is where rank listens.
func (n *Network) addr(rank int) string { return fmt.Sprintf("inproc:%x/%d", n.id, rank) }

// remove forgets t, so that its rank may open again.
func (j *job) remove(t *Transport) {
	j.net.mu.Lock()
	defer j.net.mu.Unlock()
	if j.ranks[t.id.Rank] == t {
		delete(j.ranks, t.id.Rank)
	}
	if len(j.ranks) == 0 && j.net.jobs[j.number] == j {
		delete(j.net.jobs, j.number)
	}
}

// addListener has l found by those who dial its rank, or wait for it.
func (j *job) addListener(l *Listener) {
	j.net.mu.Lock()
	defer j.net.mu.Unlock()
	j.listeners[l.t.id.Rank] = l
	close(j.listenerAdded)
	j.listenerAdded = make(chan struct{})
}

// listener is rank's last, or nil with what to wait for.
func (j *job) listener(rank int) (l *Listener, listenerAdded <-chan struct{}) {
	j.net.mu.Lock()
	defer j.net.mu.Unlock()
	return j.listeners[rank], j.listenerAdded
}

// sameJob reports whether two ranks would accept each other.
func sameJob(a, b transport.Identity) bool {
	return a.Job == b.Job && a.WorldSize == b.WorldSize && subtle.ConstantTimeCompare(a.Token, b.Token) == 1
}

func invalid(op string, peer int, format string, args ...any) error {
	return opError(op, peer, fmt.Errorf("%w: %s", transport.ErrInvalid, fmt.Sprintf(format, args...)))
}

func opError(op string, peer int, err error) error {
	return &transport.OpError{Transport: driverName, Op: op, Peer: peer, Err: err}
}
