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
	Rank, WorldSize int
	// StagingBlock is the length in bytes of the blocks through which private
	// buffers pass between ranks that share memory; 0: StageBlockFor(2).
	StagingBlock int
	// CopyStrategy is how private buffers pass between ranks that share memory; 0: by the fastest, which the ranks find out.
	CopyStrategy intranode.CopyStrategy
	// RegisterThreshold is the length in bytes from which unregistered memory is registered,
	// not copied, where the transport needs one or the other; see Unregistered. 0:
	// DefaultRegisterFrom, -1: never.
	RegisterThreshold int
	// GPUPath is the way of messages from and to devices.
	GPUPath GPUPath
	// CollectStats has the Runner measure what TakeStages returns.
	CollectStats bool
	// Logger takes warnings; nil: nobody does.
	Logger *slog.Logger
}

// SegmentSize is the length in bytes of the control segments of ranks that share memory, for Direct.Assemble.
func (c Config) SegmentSize() int {
	n := c.intranode()
	return n.SegmentSize()
}

// intranode is the configuration of the ranks that share memory.
func (c *Config) intranode() intranode.Config {
	n := intranode.Config{BlockSize: c.StagingBlock, CopyStrategy: c.CopyStrategy, Logger: c.Logger}
	if n.BlockSize == 0 {
		n.BlockSize = DefaultStagingBlock(2)
	}
	return n
}

// DefaultStagingBlock is the length in bytes of a block through which private buffers pass on a node of that many ranks, if nothing else is
// configured. Between two, blocks that stay in the second-level cache are best; with more, the signals around each block count for
// more. It bounds what many segments take together.
func DefaultStagingBlock(ranks int) int {
	if ranks > 2 && ranks <= 16 {
		return 1 << 20
	}
	return 256 << 10
}

// GPUPath is a way of messages from and to the memory of devices. All give the same result.
type GPUPath uint8

const (
	// GPUDirectRDMA: the transport reads and writes devices' memory, and they add. Where it cannot,
	// the way is Hosted.
	GPUDirectRDMA GPUPath = iota
	// HostStaging: messages are copied through the host, and the devices add.
	HostStaging
	// HostReduction: each part of a buffer is copied to the host once, added there, and copied back.
	HostReduction
)

// String is the route's name, as in "direct".
func (r GPUPath) String() string {
	return [...]string{"direct", "staged", "hosted"}[min(r, HostReduction)]
}

// Validate fills in the defaults and refuses what cannot work.
func (c Config) Validate(poolLimit int) (Config, error) {
	if c.SubChunk == 0 {
		c.SubChunk = DefaultSubChunk
	}
	if c.Depth == 0 {
		c.Depth = DefaultDepth
	}
	if c.RegisterThreshold == 0 {
		c.RegisterThreshold = DefaultRegisterThreshold
	}
	if c.RegisterThreshold < 0 {
		c.RegisterThreshold = math.MaxInt
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.StagingBlock == 0 {
		c.StagingBlock = DefaultStagingBlock(2)
	}
	switch {
	case c.GPUPath > HostReduction:
		return c, fmt.Errorf("pipeline: route %d of devices' messages, want 0 to %d", c.GPUPath, HostReduction)
	case c.Depth < 1 || c.Depth > MaxDepth:
		return c, fmt.Errorf("pipeline: depth %d, want 1 to %d", c.Depth, MaxDepth)
	case c.StagingBlock < 4096 || c.StagingBlock > 16<<20 || c.StagingBlock%4096 != 0:
		return c, fmt.Errorf("pipeline: stage block of %d bytes, want whole pages up to 16 MiB", c.StagingBlock)
	case c.SubChunk < 64:
		return c, fmt.Errorf("pipeline: sub-chunk of %d bytes, want at least 64", c.SubChunk)
	case c.SubChunk*slotsNeeded(c.Depth, 1, 2*subChunksPerWindow) > poolLimit/2:
		return c, fmt.Errorf("pipeline: sub-chunks of %d bytes at depth %d need %d bytes of scratch memory; at most %d may be used",
			c.SubChunk, c.Depth, c.SubChunk*slotsNeeded(c.Depth, 1, 2*subChunksPerWindow), poolLimit/2)
	}
	return c, nil
}

// slotsNeeded is how many a flow with that many sources needs, of which each keeps depth sub-chunks in flight, if its windows hold so many until
// they have been sent on.
func slotsNeeded(depth, sources, held int) int { return depth*sources + held + 1 }
