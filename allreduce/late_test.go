package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// slowQueryStore delays the results of status queries until resume is closed.
type slowQueryStore struct {
	rendezvous.Store
	onQuery func()
	resume  <-chan struct{}
}

func (s slowQueryStore) Collect(ctx context.Context, prefix string, n int) ([][]byte, error) {
	if strings.HasPrefix(prefix, "late/") {
		s.onQuery()
		<-s.resume
	}
	return s.Store.Collect(ctx, prefix, n)
}

// TestConsecutiveStragglers checks that a stale status query does not blame the straggler of one
// collective for the timeout of the next.
func TestConsecutiveStragglers(t *testing.T) {
	leak.Check(t)
	store := rendezvous.NewMemory()
	enter, resume, done := make(chan struct{}), make(chan struct{}), make(chan struct{})
	var onQuery sync.Once
	var ranks, first, second sync.WaitGroup
	first.Add(3)
	second.Add(2)
	for rank := range 3 {
		ranks.Go(func() {
			client := store.Client()
			defer client.Close()
			g, err := allreduce.Join(t.Context(), allreduce.Config{Rank: rank, WorldSize: 3, OpTimeout: 200 * time.Millisecond, Logger: slog.New(slog.DiscardHandler),
				Store: slowQueryStore{client, func() { onQuery.Do(func() { close(enter) }) }, resume}})
			if err != nil {
				t.Error(err)
				return
			}
			defer g.Close()
			if rank == 2 {
				<-enter
			}
			assert.NoError(t, g.Barrier(t.Context()), "rank %d", rank)
			if first.Done(); rank == 1 {
				first.Wait()
				close(resume)
				second.Wait()
				close(done)
			} else if err := g.Barrier(t.Context()); !strings.Contains(fmt.Sprint(err), "not entered by rank 1;") {
				t.Errorf("rank %d: %v", rank, err)
				second.Done()
			} else {
				second.Done()
			}
			<-done
		})
	}
	ranks.Wait()
}

// hookContext calls onDone whenever its Done method is called.
type hookContext struct {
	context.Context
	onDone func()
}

func (p hookContext) Done() <-chan struct{} {
	p.onDone()
	return p.Context.Done()
}

// TestCompletionWinsOverCancel checks that a queued call that has completed does not abort the
// group if its context is canceled at the same time.
func TestCompletionWinsOverCancel(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 1<<20)
		for range 20 { // select chooses at random
			if _, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum)); err != nil {
				return err
			}
			callCtx, cancel := context.WithCancel(ctx)
			if err := g.Barrier(hookContext{callCtx, func() {
				if next, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum)); err == nil {
					<-next.Done()
				}
				cancel()
			}}); err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestErrorNamesCurrentStraggler checks that an error names the rank that is still missing, not one
// that arrived during the wait.
func TestErrorNamesCurrentStraggler(t *testing.T) {
	for _, name := range []string{"shm", "inproc"} {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			entered, followed, done := make(chan struct{}), make(chan struct{}), make(chan struct{})
			errs := runGroup(t, 3, allreduce.Config{Drivers: []transport.Driver{drivers()[name]()}}, func(ctx context.Context, g *allreduce.Group) error {
				x := make([]float32, 10)
				switch g.Rank() {
				case 0:
					defer close(done)
					callCtx, cancel := context.WithCancel(ctx)
					defer cancel()
					go func() {
						<-followed
						// there is no event for rank 1's arrival
						time.AfterFunc(200*time.Millisecond, cancel)
					}()
					close(entered)
					return allreduce.AllReduce(callCtx, g, x, reduce.Sum)
				case 1:
					<-entered
					p, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
					close(followed)
					if err != nil {
						return err
					}
					return p.Wait(ctx)
				}
				<-done
				return nil
			})
			assert.ErrorContains(t, errs[0], "rank 0 was waiting for rank 2")
		})
	}
}

func TestTimeoutNamesStraggler(t *testing.T) {
	leak.Check(t)
	others := make(chan struct{}, 3)
	errs := runGroup(t, 4, allreduce.Config{OpTimeout: time.Second}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() != 2 {
			defer func() { others <- struct{}{} }()
		}
		if err := g.Barrier(ctx); err != nil {
			return err
		}
		if g.Rank() == 2 { // waits until the other ranks have timed out
			for range 3 {
				<-others
			}
			return nil
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 100), reduce.Sum)
	})
	for rank, err := range errs {
		if rank == 2 {
			continue
		}
		if !errors.Is(err, allreduce.ErrTimeout) || !strings.Contains(err.Error(), "not entered by rank 2") || !strings.Contains(err.Error(), "allreduce #2") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}
