package pipeline

import (
	"fmt"
	"log/slog"
	"math"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
)

const (
	// DefaultSubChunk is the longest sub-chunk in bytes: large enough that a
	// system call costs little beside its copy, small enough that slots stay in
	// the second-level cache.
	DefaultSubChunk = 256 << 10
	// DefaultDepth is how many sub-chunks are in flight to, and from, a peer.
	DefaultDepth = 2
	// MaxDepth bounds the depth.
	MaxDepth = 32
)

// Config sizes a Runner. The zero value works. None of it changes a result.
type Config struct {
	SubChunk int // longest sub-chunk in bytes; 0: DefaultSubChunk
	Depth    int // sub-chunks in flight per peer and direction; 0: DefaultDepth
	// Rank and Ranks are this rank and the world size, which plans of short messages need;
	// Ranks 0: such plans run like others.
	Rank, Ranks int
	// StageBlock is the length in bytes of the blocks through which private
	// buffers pass between ranks that share memory; 0: StageBlockFor(2).
	StageBlock int
	// Way is how private buffers pass between ranks that share memory; 0: by the fastest, which the ranks find out.
	Way intranode.Way
	// RegisterFrom is the length in bytes from which unregistered memory is registered,
	// not copied, where the transport needs one or the other; see Unregistered. 0:
	// DefaultRegisterFrom, -1: never.
	RegisterFrom int
	// Route is the way of messages from and to devices.
	Route Route
	// Stages has the Runner measure what TakeStages returns.
	Stages bool
	// Log takes warnings; nil: nobody does.
	Log *slog.Logger
}

// SegmentSize is the length in bytes of the control segments of ranks that share memory, for Direct.Assemble.
func (c Config) SegmentSize() int {
	n := c.node()
	return n.SegmentSize()
}

// node is the configuration of the ranks that share memory.
func (c *Config) node() intranode.Config {
	n := intranode.Config{Block: c.StageBlock, Way: c.Way, Log: c.Log}
	if n.Block == 0 {
		n.Block = StageBlockFor(2)
	}
	return n
}

// StageBlockFor is the length in bytes of a block through which private buffers pass on a node of that many ranks, if nothing else is
// configured. Between two, blocks that stay in the second-level cache are best; with more, the signals around each block count for
// more. It bounds what many segments take together.
func StageBlockFor(ranks int) int {
	if ranks > 2 && ranks <= 16 {
		return 1 << 20
	}
	return 256 << 10
}

// Route is a way of messages from and to the memory of devices. All give the same result.
type Route uint8

const (
	// Direct: the transport reads and writes devices' memory, and they add. Where it cannot,
	// the way is Hosted.
	Direct Route = iota
	// Staged: messages are copied through the host, and the devices add.
	Staged
	// Hosted: each part of a buffer is copied to the host once, added there, and copied back.
	Hosted
)

// String is the route's name, as in "direct".
func (r Route) String() string { return [...]string{"direct", "staged", "hosted"}[min(r, Hosted)] }

// Validate fills in the defaults and refuses what cannot work.
func (c Config) Validate(poolLimit int) (Config, error) {
	if c.SubChunk == 0 {
		c.SubChunk = DefaultSubChunk
	}
	if c.Depth == 0 {
		c.Depth = DefaultDepth
	}
	if c.RegisterFrom == 0 {
		c.RegisterFrom = DefaultRegisterFrom
	}
	if c.RegisterFrom < 0 {
		c.RegisterFrom = math.MaxInt
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.StageBlock == 0 {
		c.StageBlock = StageBlockFor(2)
	}
	switch {
	case c.Route > Hosted:
		return c, fmt.Errorf("pipeline: route %d of devices' messages, want 0 to %d", c.Route, Hosted)
	case c.Depth < 1 || c.Depth > MaxDepth:
		return c, fmt.Errorf("pipeline: depth %d, want 1 to %d", c.Depth, MaxDepth)
	case c.StageBlock < 4096 || c.StageBlock > 16<<20 || c.StageBlock%4096 != 0:
		return c, fmt.Errorf("pipeline: stage block of %d bytes, want whole pages up to 16 MiB", c.StageBlock)
	case c.SubChunk < 64:
		return c, fmt.Errorf("pipeline: sub-chunk of %d bytes, want at least 64", c.SubChunk)
	case c.SubChunk*slots(c.Depth, 1, 2*windowUnits) > poolLimit/2:
		return c, fmt.Errorf("pipeline: sub-chunks of %d bytes at depth %d need %d bytes of scratch memory; at most %d may be used",
			c.SubChunk, c.Depth, c.SubChunk*slots(c.Depth, 1, 2*windowUnits), poolLimit/2)
	}
	return c, nil
}

// slots is how many a flow with that many sources needs, of which each keeps depth sub-chunks in flight, if its windows hold so many until
// they have been sent on.
func slots(depth, sources, held int) int { return depth*sources + held + 1 }
