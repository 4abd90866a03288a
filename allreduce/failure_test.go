package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

func TestAbort(t *testing.T) {
	leak.Check(t)
	errs := runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			g.Abort(errors.New("disk full"))
			return g.Barrier(ctx)
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 100), reduce.Sum)
	})
	for rank, err := range errs {
		if !errors.Is(err, allreduce.ErrAborted) || !strings.Contains(err.Error(), "disk full") ||
			!strings.Contains(err.Error(), "rank 1") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

func TestCancel(t *testing.T) {
	leak.Check(t)
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			ctx, cancel := context.WithCancel(ctx)
			cancel()
			return allreduce.AllReduce(ctx, g, make([]float32, 1<<20), reduce.Sum)
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 1<<20), reduce.Sum)
	})
	for rank, err := range errs {
		if err == nil || !strings.Contains(err.Error(), "rank 1") || !strings.Contains(err.Error(), "context canceled") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// spin busy-waits for d.
func spin(d time.Duration) {
	for start := time.Now(); time.Since(start) < d; {
	}
}

// TestBuffersAfterError checks that no peer writes to a buffer after a failed collective has
// returned.
func TestBuffersAfterError(t *testing.T) {
	leak.Check(t)
	for _, name := range sample(testenv.Rand(t), 1, "shm", "inproc") {
		runGroup(t, 2, using(drivers()[name]()), func(ctx context.Context, g *allreduce.Group) error {
			op := reduce.Func("slow sum", true, func(in, inout []float32) {
				if g.Rank() == 0 { // finishes its chunk immediately and waits for rank 1
					return
				}
				spin(200 * time.Microsecond)
				for i := range inout {
					inout[i] += in[i] + 1
				}
			})
			x, err := allreduce.Alloc[float32](g, 8<<20)
			if err != nil {
				return err
			}
			defer allreduce.Free(g, x)
			if err := g.Barrier(ctx); err != nil || g.Rank() == 1 {
				return errors.Join(err, allreduce.AllReduce(ctx, g, x, op))
			}
			ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			defer cancel()
			if err = allreduce.AllReduce(ctx, g, x, op); err == nil {
				t.Errorf("%s: AllReduce completed before the timeout", name)
			}
			for i := range x {
				x[i] = 42
			}
			<-time.After(100 * time.Millisecond) // give rank 1 time to write
			if i := slices.IndexFunc(x, func(v float32) bool { return v != 42 }); i >= 0 {
				t.Errorf("%s: element %d was written after the call had returned", name, i)
			}
			return nil
		})
	}
}

// slowQueryStore delays the results of status queries until resume is closed.
type slowQueryStore struct {
	rendezvous.Store
	onQuery func()
	resume  <-chan struct{}
}

func (s slowQueryStore) Watch(ctx context.Context, prefix string) iter.Seq2[rendezvous.Update, error] {
	if strings.HasSuffix(prefix, "/reply/") {
		s.onQuery()
		<-s.resume
	}
	return s.Store.Watch(ctx, prefix)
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
			g, err := allreduce.Join(t.Context(), allreduce.Config{Rank: rank, WorldSize: 3, OpTimeout: 200 * time.Millisecond,
				Logger: discard,
				Store:  slowQueryStore{client, func() { onQuery.Do(func() { close(enter) }) }, resume}})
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

// TestErrorNamesCurrentStraggler checks that an error names the rank that is still missing, not one
// that arrived during the wait.
func TestErrorNamesCurrentStraggler(t *testing.T) {
	for _, name := range sample(testenv.Rand(t), 1, "shm", "inproc") {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			entered, followed, done := make(chan struct{}), make(chan struct{}), make(chan struct{})
			errs := runGroup(t, 3, using(drivers()[name]()), func(ctx context.Context, g *allreduce.Group) error {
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
	errs := runGroup(t, 4, allreduce.Config{OpTimeout: time.Second / 2}, func(ctx context.Context, g *allreduce.Group) error {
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
		if !errors.Is(err, allreduce.ErrTimeout) || !strings.Contains(err.Error(), "not entered by rank 2") ||
			!strings.Contains(err.Error(), "allreduce #2") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// TestTimeoutOnHosts checks that a timeout reaches ranks that wait on shared memory as well as
// ranks that wait for messages.
func TestTimeoutOnHosts(t *testing.T) {
	leak.Check(t)
	var others sync.WaitGroup
	others.Add(3)
	cfg := allreduce.Config{OpTimeout: 300 * time.Millisecond}
	for rank, err := range runOnHosts(t, []int{2, 2}, cfg, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 { // the straggler
			others.Wait()
			return nil
		}
		defer others.Done()
		return allreduce.AllReduce(ctx, g, make([]float32, 1000), reduce.Sum)
	}) {
		if rank != 1 && !strings.Contains(fmt.Sprint(err), "not entered by rank 1;") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}
