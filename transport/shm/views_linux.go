package shm

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A viewCache holds this rank's mappings of one peer's arena. It is not safe for concurrent use.
type viewCache struct {
	arena *arena              // nil until the peer has sent it
	views map[uint64]*segment // by segment offset
	epoch uint64              // of the arena when views was last validated
	stale []*segment          // views that the peer has freed; they stay mapped until view maps a new segment

	added, removed func(mem.Memory) // nil, or the arguments of WatchMappings
}

// view returns n bytes at the address a, and maps their segment on first use. epoch is the peer's,
// which changes whenever the peer frees or revokes a segment. It must have been read no earlier than a was.
func (c *viewCache) view(a extension.Address, n int, epoch uint64) ([]byte, error) {
	// After a change of the epoch, retire the views whose segments have been freed. If the peer frees another one
	// during this loop, the epoch changes again, and the next call finds that segment.
	if epoch != c.epoch {
		c.epoch = epoch
		for _, s := range c.views {
			if c.arena.segmentLen(s.off) == 0 {
				c.retire(s)
			}
		}
	}
	if s := c.views[a.Segment]; s != nil {
		return s.subrange(a.Offset, n)
	}

	if err := c.unmapStale(); err != nil {
		return nil, err
	}
	s, err := c.arena.view(int64(a.Segment))
	if err != nil {
		return nil, err
	}
	if c.views == nil {
		c.views = map[uint64]*segment{}
	}
	c.views[a.Segment] = s
	if c.added != nil {
		c.added(mem.Bytes(s.bytes))
	}
	return s.subrange(a.Offset, n)
}

// retire makes the view s stale.
func (c *viewCache) retire(s *segment) {
	if c.removed != nil {
		c.removed(mem.Bytes(s.bytes))
	}
	delete(c.views, uint64(s.off))
	c.stale = append(c.stale, s)
}

func (c *viewCache) unmapStale() (err error) {
	for _, s := range c.stale {
		err = errors.Join(err, s.unmap())
	}
	c.stale = nil
	return err
}

// close unmaps all views and releases the arena.
func (c *viewCache) close() error {
	defer c.arena.release()
	for _, s := range c.views {
		c.retire(s)
	}
	return c.unmapStale()
}

// subrange returns the n bytes at off in s. The offset comes from a peer, so the check avoids sums that could overflow.
func (s *segment) subrange(off uint64, n int) ([]byte, error) {
	if size := len(s.bytes); n < 0 || off > uint64(size) || n > size-int(off) {
		return nil, fmt.Errorf("%w: %d bytes at offset %d exceed the segment size %d", transport.ErrInvalid, n, off, size)
	}
	return s.bytes[off:][:n:n], nil
}
