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

// Share says with whom a rank shares memory.
type Share struct {
	// Direct has assembled the ranks, with control segments of Config.SegmentSize.
	Direct transport.Direct
	// Ranks lists them, ascending, this rank among them.
	Ranks []int
	// Rank is this rank.
	Rank int
	// Fetch says that every rank can have the kernel copy from every other's private memory. It must be the same on all of them.
	Fetch bool
}

// Copies says that the kernel may copy between the ranks' private buffers in a collective that adds, or in another. Where each rank
// adds what it copies from all others, that pays between two only.
func (s *Share) Copies(adds bool) bool { return s.Fetch && (len(s.Ranks) == 2 || !adds) }

// Config sizes a Node. It is the same on all its ranks.
type Config struct {
	// Block is the length in bytes of the blocks through which private buffers pass.
	Block int
	// Way is how private buffers reach other ranks; Measured: by the fastest.
	Way Way
	// Log takes warnings.
	Log *slog.Logger
}

// SegmentSize is the length in bytes of control segments, for Direct.Assemble.
func (c *Config) SegmentSize() int { return blocksAt + blockCount*c.Block }

// Node is the ranks that share memory with this one, and what this rank knows of them. One goroutine at a time uses it.
type Node struct {
	Share
	Config
	stop     *job.Stop
	pool     *mem.Pool
	me       int     // index of this rank
	index    []int16 // by rank: its index, or -1
	looks    int     // at a word, before asking the transport to wait
	segments []segment
	count    count
	members  []member // by index
	ways     ways
	run      operation
	lending  lending
	devices  devices
	fetched  []*mem.Slot // tiles of what the kernel copies, one for each operand
}

// count is how much this rank has published. All ranks of a node count alike.
type count struct {
	lines   uint64 // operations begun
	besides uint64 // operations begun whose payload may be beside the line
	signals uint64 // signals given before this operation
	windows int    // that have passed through blocks before this operation
	read    uint64 // the last operation of which every rank's line was read
	digest  uint64 // of the fingerprints of all operations begun
}

// member is what the running operation knows of a rank's buffers.
type member struct {
	handles
	src, dst mem.Memory // views of them; empty where they are private, or there are none
}

// New makes a Node of ranks that have assembled. Work on the processor goes to queue.
func New(s Share, c Config, stop *job.Stop, pool *mem.Pool, queue *staging.Queue, d Devices) (*Node, error) {
	ranks := len(s.Ranks)
	n := &Node{Share: s, Config: c, stop: stop, pool: pool, me: -1, looks: looksCrowded, segments: make([]segment, ranks), members: make([]member, ranks), ways: ways{},
		devices: devices{Devices: d, host: queue, imports: map[string]imported{}}}
	n.run.queue = queue
	for i, rank := range s.Ranks {
		for len(n.index) <= rank {
			n.index = append(n.index, -1)
		}
		n.index[rank] = int16(i)
		b := s.Direct.Board(rank)
		if len(b) < blocksAt {
			return nil, fmt.Errorf("pipeline: the control segment of rank %d has %d bytes", rank, len(b))
		}
		n.segments[i] = newSegment(b)
		if rank == s.Rank {
			n.me = i
		}
	}
	if ranks <= runtime.NumCPU() {
		n.looks = looks
	}
	if n.me < 0 {
		return nil, fmt.Errorf("pipeline: rank %d is not on its own node %v", s.Rank, s.Ranks)
	}
	return n, nil
}

// Close gives scratch memory back.
func (n *Node) Close() {
	for _, s := range n.fetched {
		s.Release()
	}
	n.fetched = nil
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
