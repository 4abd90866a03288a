package allreduce_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// stallingDriver is a shared-memory driver whose Map blocks until resume is closed.
type stallingDriver struct {
	transport.Driver
	resume <-chan struct{}
}

func (s stallingDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := s.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return stallingTransport{tr.(sharedTransport), s.resume}, nil
}

type sharedTransport interface {
	transport.Transport
	transport.SharedMemory
}

type stallingTransport struct {
	sharedTransport
	resume <-chan struct{}
}

func (s stallingTransport) Map(ctx context.Context, members map[int]string, n int) error {
	<-s.resume
	return s.sharedTransport.Map(ctx, members, n)
}

// checkJoinStraggler checks that Join times out on all other ranks with an error that identifies
// the straggler. It then closes resume, which the straggler's driver waits for.
func checkJoinStraggler(t *testing.T, ranks, straggler int, timeout time.Duration,
	drivers func(rank int) []transport.Driver, resume chan struct{}) {
	t.Helper()
	store := rendezvous.NewMemory()
	var others, all sync.WaitGroup
	others.Add(ranks - 1)
	for rank := range ranks {
		all.Go(func() {
			client := store.Client()
			defer client.Close()
			if rank != straggler {
				defer others.Done()
			}
			_, err := allreduce.Join(t.Context(), allreduce.Config{Rank: rank, WorldSize: ranks, Store: client, Logger: slog.New(slog.DiscardHandler),
				Drivers: drivers(rank), JoinTimeout: timeout})
			var e *allreduce.RankError
			if rank != straggler && (!errors.As(err, &e) || e.Rank != straggler || !strings.Contains(err.Error(), "timed out after "+timeout.String())) {
				t.Errorf("rank %d: %v", rank, err)
			}
		})
	}
	others.Wait()
	close(resume)
	all.Wait()
}

// TestJoinStragglerInMap stalls a rank while shared memory is being mapped.
func TestJoinStragglerInMap(t *testing.T) {
	leak.Check(t)
	resume := make(chan struct{})
	checkJoinStraggler(t, 3, 1, time.Second, func(rank int) []transport.Driver {
		if rank == 1 {
			return []transport.Driver{stallingDriver{drivers()["shm"](), resume}}
		}
		return []transport.Driver{drivers()["shm"]()}
	}, resume)
}

// TestJoinStragglerOnOtherHost checks ranks that wait for the straggler only indirectly.
func TestJoinStragglerOnOtherHost(t *testing.T) {
	leak.Check(t)
	for range 2 {
		resume := make(chan struct{})
		hosts := []transport.Driver{inproc.NewNetwork(inproc.Config{}), inproc.NewNetwork(inproc.Config{})}
		checkJoinStraggler(t, 4, 3, time.Second/2, func(rank int) []transport.Driver {
			memory := hosts[rank/2]
			if rank == 3 {
				memory = stallingDriver{memory, resume}
			}
			return []transport.Driver{memory, drivers()["tcp"]()}
		}, resume)
	}
}

// TestJoinStragglerInAccept stalls a rank after its first connection. The error must not blame the
// ranks that it blocks.
func TestJoinStragglerInAccept(t *testing.T) {
	leak.Check(t)
	for range 3 {
		resume := make(chan struct{})
		var calls atomic.Int32
		ds := withFaults(faultyDriver{accept: func(rank int) {
			if rank == 2 && calls.Add(1) == 2 {
				<-resume
			}
		}})[:1]
		checkJoinStraggler(t, 3, 2, time.Second/2, func(int) []transport.Driver { return ds }, resume)
	}
}
