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

// stallingDriver is shared memory that its rank does not get to assemble before over.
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

// checkJoinStraggler has ranks join, of which late stands still until over, when the others have given up,
// and checks that these name it.
func checkJoinStraggler(t *testing.T, ranks, straggler int, timeout time.Duration, drivers func(rank int) []transport.Driver, resume chan struct{}) {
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

// TestJoinStragglerInMap: the rank that stands still while teams are made is named.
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

// TestJoinStragglerOnOtherHost: also to the ranks of another host, which do not wait for it themselves.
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

// TestJoinStragglerInAccept: a rank that stands still when it has accepted some connections is named,
// and not those that are kept from going on by it.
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
