package intranode

import (
	"fmt"
	"log/slog"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// LocalGroup says with whom a rank shares memory.
type LocalGroup struct {
	// SharedMemory has assembled the ranks, with control segments of Config.SegmentSize.
	SharedMemory transport.SharedMemory
	// Ranks lists them, ascending, this rank among them.
	Ranks []int
	// Rank is this rank.
	Rank int
	// CMA says that every rank can have the kernel copy from every other's private memory. It must be the same on all of them.
	CMA bool
}

// MayUseCMA says that the kernel may copy between the ranks' private buffers in a collective that adds, or in another. Where each rank
// adds what it copies from all others, that pays between two only.
func (s *LocalGroup) MayUseCMA(reduces bool) bool { return s.CMA && (len(s.Ranks) == 2 || !reduces) }

// Config sizes a Node. It is the same on all its ranks.
type Config struct {
	// BlockSize is the length in bytes of the blocks through which private buffers pass.
	BlockSize int
	// CopyStrategy is how private buffers reach other ranks; Measured: by the fastest.
	CopyStrategy CopyStrategy
	// Logger takes warnings.
	Logger *slog.Logger
}

// SegmentSize is the length in bytes of control segments, for Direct.Assemble.
func (c *Config) SegmentSize() int { return blocksOffset + blockCount*c.BlockSize }

// Node is the ranks that share memory with this one, and what this rank knows of them. One goroutine at a time uses it.
type Node struct {
	LocalGroup
	Config
	control    *job.Control
	pool       *mem.Pool
	localRank  int     // index of this rank
	index      []int16 // by rank: its index, or -1
	spins      int     // at a word, before asking the transport to wait
	segments   []segment
	counters   counters
	members    []member // by index
	selectors  selectors
	op         operation
	peerAccess peerAccess
	devices    devices
	cmaScratch []*mem.Slot // tiles of what the kernel copies, one for each operand
}

// counters is how much this rank has published. All ranks of a node count alike.
type counters struct {
	headers      uint64 // operations begun
	eagerBuffers uint64 // operations begun whose payload may be beside the line
	signals      uint64 // signals given before this operation
	windows      int    // that have passed through blocks before this operation
	read         uint64 // the last operation of which every rank's line was read
	digest       uint64 // of the fingerprints of all operations begun
}

// member is what the running operation knows of a rank's buffers.
type member struct {
	handles
	src, dst mem.Memory // views of them; empty where they are private, or there are none
}

// New makes a Node of ranks that have assembled. Work on the processor goes to queue.
func New(s LocalGroup, c Config, control *job.Control, pool *mem.Pool, queue *staging.Queue, d Devices) (*Node, error) {
	ranks := len(s.Ranks)
	n := &Node{LocalGroup: s, Config: c, control: control, pool: pool, localRank: -1, spins: spinsOversubscribed, segments: make([]segment, ranks), members: make([]member, ranks), selectors: selectors{},
		devices: devices{Devices: d, host: queue, imports: map[string]imported{}}}
	n.op.queue = queue
	for i, rank := range s.Ranks {
		for len(n.index) <= rank {
			n.index = append(n.index, -1)
		}
		n.index[rank] = int16(i)
		b := s.SharedMemory.ControlSegment(rank)
		if len(b) < blocksOffset {
			return nil, fmt.Errorf("pipeline: the control segment of rank %d has %d bytes", rank, len(b))
		}
		n.segments[i] = newSegment(b)
		if rank == s.Rank {
			n.localRank = i
		}
	}
	if ranks <= runtime.NumCPU() {
		n.spins = spins
	}
	if n.localRank < 0 {
		return nil, fmt.Errorf("pipeline: rank %d is not on its own node %v", s.Rank, s.Ranks)
	}
	return n, nil
}

// Close gives scratch memory back.
func (n *Node) Close() {
	for _, s := range n.cmaScratch {
		s.Release()
	}
	n.cmaScratch = nil
}

// OwnerOf is the rank that shared the memory at an address with this one, for the job that ran last; -1 if none did.
func (n *Node) OwnerOf(address uintptr) int {
	for i, rank := range n.Ranks {
		for _, m := range []mem.Memory{n.members[i].src, n.members[i].dst} {
			if m.Kind() != mem.OnDevice && address-m.Address() < uintptr(m.Len()) {
				return rank
			}
		}
	}
	return -1
}
