package pipeline

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/transport"
)

// A connector opens one or more bidirectional connections to each peer and returns them by rank.
// The Runner calls it when a program first needs those peers, which call their own connectors
// during the same collective. Errors should name the unreachable rank. While blocked, a connector
// may call SetWaitingFor of [Config.Log].
type connector func(ctx context.Context, peers []int) (map[int][]transport.Conn, error)

// connections holds the connections to all peers used so far. Only cancel is safe for concurrent use.
type connections struct {
	connect       connector
	cancelConnect atomic.Pointer[context.CancelCauseFunc] // nil unless a connector is running
	peers         map[int]*peer                           // by rank

	alloc staging.Allocator
	pages []staging.Block // for fingerprints
	spare staging.Span    // the unused part of the last page
}

// A peer is a connected rank.
type peer struct {
	conns []transport.Conn
	// sent and received are buffers for fingerprints: one to send, and one to receive for each connection. A job
	// that starts while earlier jobs are in flight has its own buffers instead; see loop.carveScratch.
	sent, received staging.Span
	// budget is the pacing budget in bytes that the peer has last reported, or 0; see incast.go.
	budget int
}

// open connects to the peers that are not connected yet and returns them.
func (c *connections) open(ctx context.Context, control *job.Control, peers []int) ([]int, error) {
	var missing []int
	for _, peer := range peers {
		if c.peers[peer] == nil {
			missing = append(missing, peer)
		}
	}
	if len(missing) == 0 {
		return nil, nil
	}

	conns, err := c.runConnector(ctx, control, missing)
	if err != nil {
		return nil, err
	}

	for _, peer := range missing {
		if err := c.add(peer, conns[peer]); err != nil {
			return nil, err
		}
	}
	return missing, nil
}

// runConnector calls the connector in such a way that an abort interrupts it.
func (c *connections) runConnector(ctx context.Context, control *job.Control, peers []int) (map[int][]transport.Conn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// Runner.Abort stores its error and then loads cancelConnect. This function stores cancelConnect and then
	// loads the error. So either Abort cancels the connector, or BeforeWait returns the error.
	c.cancelConnect.Store(&cancel)
	defer c.cancelConnect.Store(nil)
	if err := control.BeforeWait(ctx); err != nil {
		return nil, err
	}

	control.Log.SetWaitingFor(peers[0])
	defer control.Log.SetWaitingFor(-1)
	conns, err := c.connect(ctx, peers)
	if err != nil {
		if cause := control.Aborted(); cause != nil {
			return nil, cause
		}
		return nil, err
	}
	return conns, nil
}

// add records a newly connected rank.
func (c *connections) add(rank int, conns []transport.Conn) error {
	if len(conns) == 0 {
		return fmt.Errorf("pipeline: connect: the connector returned no connection to rank %d", rank)
	}

	if size := (1 + len(conns)) * job.FingerprintSize; size > len(c.spare.Bytes) {
		page, err := c.alloc(max(size, pageSize))
		if err != nil {
			return err
		}
		c.pages = append(c.pages, page)
		c.spare = page.Span()
	}

	p := &peer{conns: conns}
	p.sent = c.spare.Cut(job.FingerprintSize)
	p.received = c.spare.Cut(len(conns) * job.FingerprintSize)
	c.peers[rank] = p
	return nil
}

// includes reports whether all the ranks are connected.
func (c *connections) includes(ranks []int) bool {
	return !slices.ContainsFunc(ranks, func(rank int) bool { return c.peers[rank] == nil })
}

// close frees the buffers for fingerprints.
func (c *connections) close() error { return staging.CloseAll(c.pages) }

// cancel interrupts a running connector with err as the cause.
func (c *connections) cancel(err error) {
	if cancel := c.cancelConnect.Load(); cancel != nil {
		(*cancel)(err)
	}
}
