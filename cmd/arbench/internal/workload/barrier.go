package workload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"

	"github.com/ringo-ccl/ringo/mem"
)

// BarrierVariable is the environment variable that holds the path of a [Barrier]. It is set only for jobs
// on one host.
const BarrierVariable = "ARBENCH_BARRIER"

// The file of a Barrier has one slot of 64-bit words for each rank, as in bench/peers/protocol.h.
const (
	slotWords = 32 // 256 bytes, because CPUs prefetch neighboring cache lines

	arrivalsWord = 0 // the number of times that the rank has arrived
	pidWord      = 1
	spinsWord    = 2 // the number of polls before the rank starts to yield its CPU
)

const (
	// boundSpins is the number of polls without a yield if each rank has its own CPU. They take about 10 µs.
	boundSpins = 1 << 15
	// yieldsPerCheck is the number of yields after which a waiting rank checks that the other one is alive,
	// and lets its library run. As in bench/peers/protocol.h.
	yieldsPerCheck = 64
)

// A Barrier synchronizes the ranks of one host before each timed call. It does not use the library that
// is being measured, and bench/peers/protocol.h implements the same algorithm for the other libraries.
// It is not safe for concurrent use.
type Barrier struct {
	mapping    []byte
	words      []uint64
	rank       int
	ranks      int
	spins      uint64
	arrivals   uint64
	holdsAllPs bool // other goroutines cannot run beside the waiting ranks of this process
}

// CreateBarrier creates the file of a Barrier and returns its path. The caller removes it. Unless the
// ranks have CPUs of their own, a waiting rank yields its CPU after every poll.
func CreateBarrier(ranks int, ownCPUs bool) (string, error) {
	words := make([]uint64, ranks*slotWords)
	if ownCPUs {
		for rank := range ranks {
			words[rank*slotWords+spinsWord] = boundSpins
		}
	}
	return createShared("arbench-barrier", mem.Of(words).Bytes())
}

// OpenBarrier maps the Barrier at path for one of its ranks. It returns nil if path is empty.
func OpenBarrier(path string, rank, ranks, ranksPerProcess int) (*Barrier, error) {
	if path == "" {
		return nil, nil
	}

	const wordSize = 8
	mapping, err := mapShared(path, ranks*slotWords*wordSize)
	if err != nil {
		return nil, err
	}

	b := &Barrier{
		mapping:    mapping,
		words:      mem.SliceOf[uint64](mapping),
		rank:       rank,
		ranks:      ranks,
		holdsAllPs: runtime.GOMAXPROCS(0) <= ranksPerProcess,
	}
	b.spins = *b.word(rank, spinsWord)
	atomic.StoreUint64(b.word(rank, pidWord), uint64(os.Getpid()))
	return b, nil
}

func (b *Barrier) word(rank, index int) *uint64 { return &b.words[rank*slotWords+index] }

// Wait returns when all ranks have called it. It fails if ctx is done or a rank has exited.
//
// The ranks meet twice. A rank that has waited long for the first meeting may be in a system call when the
// last one arrives, and that delay would count toward the timed call. The second meeting is short, so the
// ranks leave it together.
func (b *Barrier) Wait(ctx context.Context) error {
	for range 2 {
		b.arrivals++
		atomic.StoreUint64(b.word(b.rank, arrivalsWord), b.arrivals)
		for rank := range b.ranks {
			if err := b.await(ctx, rank); err != nil {
				return err
			}
		}
	}
	return nil
}

// await waits until rank has arrived as often as this one.
func (b *Barrier) await(ctx context.Context, rank int) error {
	arrivals := b.word(rank, arrivalsWord)
	for polls := uint64(1); atomic.LoadUint64(arrivals) < b.arrivals; polls++ {
		if polls <= b.spins {
			continue
		}
		yieldCPU()
		if polls%yieldsPerCheck != 0 {
			continue
		}

		if err := ctx.Err(); err != nil {
			return err
		}
		// The rank may have arrived and exited since the last poll.
		if b.hasExited(rank) && atomic.LoadUint64(arrivals) < b.arrivals {
			return fmt.Errorf("barrier: rank %d has exited", rank)
		}
		if b.holdsAllPs {
			runtime.Gosched() // the rank may be waiting for data that the library still has to send
		}
	}
	return nil
}

// hasExited reports whether rank has opened the Barrier, and its process no longer exists.
func (b *Barrier) hasExited(rank int) bool {
	pid := int(atomic.LoadUint64(b.word(rank, pidWord)))
	return pid != 0 && errors.Is(syscall.Kill(pid, 0), syscall.ESRCH)
}

// Close unmaps b. It does nothing if b is nil.
func (b *Barrier) Close() error {
	if b == nil {
		return nil
	}
	return syscall.Munmap(b.mapping)
}
