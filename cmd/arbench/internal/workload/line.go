package workload

import (
	"context"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/mem"
)

// LineVariable is the environment variable that holds the path of a [Line]. It is set only for jobs with
// two ranks on different CPUs of one host.
const LineVariable = "ARBENCH_LINE"

// The size of a Line's file, and the number of round trips in a measurement, as in bench/peers/protocol.h.
const (
	lineSize     = 8
	probeBatches = 5
	probeTrips   = 20
)

// A Line is a counter in shared memory that ranks 0 and 1 increment in turn, to measure the distance
// between their caches. A nil Line measures nothing. It is not safe for concurrent use.
type Line struct {
	mapping []byte
	rank    uint64
}

// CreateLine creates the file of a Line and returns its path. The caller removes it.
func CreateLine() (string, error) { return createShared("arbench-line", make([]byte, lineSize)) }

// OpenLine maps the Line at path for rank. It returns nil if path is empty.
func OpenLine(path string, rank int) (*Line, error) {
	if path == "" {
		return nil, nil
	}

	mapping, err := mapShared(path, lineSize)
	if err != nil {
		return nil, err
	}
	return &Line{mapping: mapping, rank: uint64(rank)}, nil
}

// roundTrip returns the nanoseconds that the cache line takes to the other rank and back, or 0 if l is
// nil. Both ranks must call it. The median over batches ignores an interrupt and the wait for the other
// rank to arrive.
func (l *Line) roundTrip(ctx context.Context) (float64, error) {
	if l == nil {
		return 0, nil
	}

	counter := &mem.SliceOf[uint64](l.mapping)[0]
	times := make([]float64, probeBatches)
	for batch := range times {
		start := time.Now()
		for range probeTrips {
			if err := l.takeTurn(ctx, counter); err != nil {
				return 0, err
			}
		}
		times[batch] = float64(time.Since(start)) / probeTrips
	}
	return bench.Median(times), nil
}

// takeTurn waits until the counter has the parity of this rank, and increments it.
func (l *Line) takeTurn(ctx context.Context, counter *uint64) error {
	const pollsPerCheck = 1 << 16 // far more than a round trip takes
	for {
		for range pollsPerCheck {
			count := atomic.LoadUint64(counter)
			if count%2 == l.rank {
				atomic.StoreUint64(counter, count+1)
				return nil
			}
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

// Close unmaps l.
func (l *Line) Close() error {
	if l == nil {
		return nil
	}
	return syscall.Munmap(l.mapping)
}
