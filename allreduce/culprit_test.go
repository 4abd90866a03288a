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

// still is shared memory that its rank does not get to assemble before over.
type still struct {
	transport.Driver
	over <-chan struct{}
}

func (s still) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := s.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return stillTransport{tr.(direct), s.over}, nil
}

type direct interface {
	transport.Transport
	transport.SharedMemory
}

type stillTransport struct {
	direct
	over <-chan struct{}
}

func (s stillTransport) Map(ctx context.Context, members map[int]string, n int) error {
	<-s.over
	return s.direct.Map(ctx, members, n)
}

// namesTheLate has ranks join, of which late stands still until over, when the others have given up,
// and checks that these name it.
func namesTheLate(t *testing.T, ranks, late int, within time.Duration, drivers func(rank int) []transport.Driver, over chan struct{}) {
	t.Helper()
	meet := rendezvous.NewMemory()
	var others, all sync.WaitGroup
	others.Add(ranks - 1)
	for rank := range ranks {
		all.Go(func() {
			own := meet.Client()
			defer own.Close()
			if rank != late {
				defer others.Done()
			}
			_, err := allreduce.Join(t.Context(), allreduce.Config{Rank: rank, WorldSize: ranks, Store: own, Logger: slog.New(slog.DiscardHandler),
				Drivers: drivers(rank), JoinTimeout: within})
			var e *allreduce.RankError
			if rank != late && (!errors.As(err, &e) || e.Rank != late || !strings.Contains(err.Error(), "timed out after "+within.String())) {
				t.Errorf("rank %d: %v", rank, err)
			}
		})
	}
	others.Wait()
	close(over)
	all.Wait()
}

// TestStandsStill: the rank that stands still while teams are made is named.
func TestStandsStill(t *testing.T) {
	leak.Check(t)
	over := make(chan struct{})
	namesTheLate(t, 3, 1, time.Second, func(rank int) []transport.Driver {
		if rank == 1 {
			return []transport.Driver{still{drivers()["shm"](), over}}
		}
		return []transport.Driver{drivers()["shm"]()}
	}, over)
}

// TestStandsStillElsewhere: also to the ranks of another host, which do not wait for it themselves.
func TestStandsStillElsewhere(t *testing.T) {
	leak.Check(t)
	for range 2 {
		over := make(chan struct{})
		hosts := []transport.Driver{inproc.NewNetwork(inproc.Config{}), inproc.NewNetwork(inproc.Config{})}
		namesTheLate(t, 4, 3, time.Second/2, func(rank int) []transport.Driver {
			memory := hosts[rank/2]
			if rank == 3 {
				memory = still{memory, over}
			}
			return []transport.Driver{memory, drivers()["tcp"]()}
		}, over)
	}
}

// TestStandsStillInBetween: a rank that stands still when it has accepted some connections is named,
// and not those that are kept from going on by it.
func TestStandsStillInBetween(t *testing.T) {
	leak.Check(t)
	for range 3 {
		over := make(chan struct{})
		var calls atomic.Int32
		ds := withFlaws(flawed{accept: func(rank int) {
			if rank == 2 && calls.Add(1) == 2 {
				<-over
			}
		}})[:1]
		namesTheLate(t, 3, 2, time.Second/2, func(int) []transport.Driver { return ds }, over)
	}
}
