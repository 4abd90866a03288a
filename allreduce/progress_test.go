package allreduce_test

// This file generates programs that complete only if a wait for one operation advances the others.
//
// As in programs_test.go, a program is one sequence of steps, which every goroutine performs in that order. An operation
// that is started in one step is awaited in any later one, and each rank draws that step by itself.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestProgramsNeedNoTime fails if a timer lets any operation complete, because only timers advance virtual time.
func TestProgramsNeedNoTime(t *testing.T) {
	forEachProgram(t, 2, func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			p := generateInterleaving(r)
			driver := virtualNetwork()
			if r.IntN(2) == 0 {
				driver = inproc.NewNetwork(inproc.Config{}) // which has shared memory
			}

			elapsed := p.run(t, sameConfigs(len(p.ranks), using(driver)))
			assert.Zero(t, elapsed, strings.Join(p.listing, "\n"))
		})
	})
}

// TestProgramsNeedNoHandoffTimer covers the waits of the real transports. A program that needs the timer hangs.
func TestProgramsNeedNoHandoffTimer(t *testing.T) {
	testenv.Long(t)
	for name, topology := range sorted(topologies()) {
		t.Run(name, func(t *testing.T) {
			forEachProgram(t, 50, func(t *testing.T, r *rand.Rand) {
				p := generateInterleaving(r)
				configs := topology(len(p.ranks), allreduce.Config{})
				for i := range configs {
					testhook.SetHandoffDelay(&configs[i], time.Hour)
				}
				p.run(t, configs)
			})
		})
	}
}

// TestStartSends lets rank 1 complete an AllReduce while rank 0 makes no call, and has no timer to hand off its work.
func TestStartSends(t *testing.T) {
	for name, driver := range sorted(drivers()) {
		t.Run(name, func(t *testing.T) {
			c := using(driver())
			testhook.SetHandoffDelay(&c, time.Hour)
			completed := make(chan struct{})

			requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
				x := []byte{1}
				sum := allreduce.AllReduceRequest(x, x, reduce.Sum)
				if err := g.Do(ctx, sum); err != nil { // opens the connection
					return err
				}
				if g.Rank() == 1 {
					defer close(completed)
					return errors.Join(g.Do(ctx, sum), comparison(x, []byte{4})())
				}

				w, err := g.Start(ctx, sum)
				if err != nil {
					return err
				}
				<-completed
				return errors.Join(w.Wait(ctx), comparison(x, []byte{4})())
			}))
		})
	}
}

// TestSeriesExceedsLanes lets rank 0 start more data than its lanes hold before the other ranks have begun. It then makes
// no call until they have completed the whole series with blocking calls.
func TestSeriesExceedsLanes(t *testing.T) {
	const ranks, calls = 3, 150
	for name, driver := range sorted(drivers()) {
		for _, block := range []int{8, 4 << 10, 16 << 10} {
			t.Run(fmt.Sprint(name, "/", block), func(t *testing.T) {
				started := make(chan struct{})
				var others sync.WaitGroup
				others.Add(ranks - 1)

				requireNoErrors(t, runGroup(t, ranks, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
					requests, check := allGatherSeries(g, calls, block)
					if g.Rank() > 0 {
						defer others.Done()
						<-started
						for _, r := range requests {
							assert.NoError(t, g.Do(ctx, r))
						}
						return check()
					}

					works := make([]*allreduce.Work, calls)
					for i, r := range requests {
						var err error
						works[i], err = g.Start(ctx, r)
						assert.NoError(t, err)
					}
					close(started)
					others.Wait()
					return errors.Join(works[calls-1].Wait(ctx), check())
				}))
			})
		}
	}
}

// allGatherSeries returns independent AllGathers with blocks of so many bytes, and a function that checks their results.
func allGatherSeries(g *allreduce.Group, calls, block int) (requests []allreduce.Request, check func() error) {
	blockOf := func(call, rank int) []byte { return slices.Repeat([]byte{byte(call + 50*rank)}, block) }
	length := g.Size() * block
	got := make([]byte, calls*length)

	var want []byte
	for call := range calls {
		requests = append(requests, allreduce.AllGatherRequest(got[call*length:][:length], blockOf(call, g.Rank())))
		for rank := range g.Size() {
			want = append(want, blockOf(call, rank)...)
		}
	}
	return requests, comparison(got, want)
}

// TestPollCompletesStartedWork lets rank 0 complete an AllReduce in TryProbe, after its peer's data has arrived. A
// background goroutine could not have completed it by the time that TryProbe returns, unless by chance.
func TestPollCompletesStartedWork(t *testing.T) {
	c := using(inproc.NewNetwork(inproc.Config{}))
	testhook.SetHandoffDelay(&c, time.Hour)
	completed := make(chan struct{})
	checked := make(chan struct{})

	requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		x := []byte{1}
		sum := allreduce.AllReduceRequest(x, x, reduce.Sum)
		if g.Rank() == 1 {
			err := g.Do(ctx, sum)
			close(completed)
			<-checked
			return err
		}
		defer close(checked)

		w, err := g.Start(ctx, sum)
		if err != nil {
			return err
		}
		<-completed
		if _, _, err := g.TryProbe(0, 0); err != nil {
			return err
		}
		return errors.Join(comparison(x, []byte{2})(), w.Wait(ctx))
	}))
}

// The groups of an interleaving are copies of the world. The last one only has the barriers around the program.
const (
	interleavedGroups = 3
	barrierGroup      = interleavedGroups
)

// An interleaving is a generated program. It can run once.
type interleaving struct {
	rand    *rand.Rand
	ranks   []*interleavedRank
	pending []func() // each adds the step that waits for a started operation
	listing []string
}

type interleavedRank struct {
	groups  [interleavedGroups + 1]*allreduce.Group
	threads [][]programStep
}

func generateInterleaving(r *rand.Rand) *interleaving {
	p := &interleaving{rand: r}
	for range 2 + r.IntN(3) {
		p.ranks = append(p.ranks, &interleavedRank{threads: make([][]programStep, 1+r.IntN(2))})
	}

	for steps := 5 + r.IntN(40); steps > 0 || len(p.pending) > 0; steps-- {
		switch n := r.IntN(100); {
		case len(p.pending) > 0 && (steps <= 0 || n < 45):
			i := r.IntN(len(p.pending))
			addWait := p.pending[i]
			p.pending = slices.Delete(p.pending, i, i+1)
			addWait()
		case n < 70:
			p.addCollective(r.IntN(interleavedGroups))
		case n < 73:
			p.addAgree(r.IntN(interleavedGroups))
		default:
			p.addMessage(r.IntN(interleavedGroups), r.IntN(len(p.ranks)), r.IntN(len(p.ranks)))
		}
	}
	return p
}

// add appends a step to the goroutine of rank that uses the given group.
func (p *interleaving) add(rank, group int, text string, run func(context.Context, *allreduce.Group) error) {
	self := p.ranks[rank]
	thread := group % len(self.threads)
	text = fmt.Sprintf("%d: rank %d, goroutine %d, group %d: %s", len(p.listing), rank, thread, group, text)
	p.listing = append(p.listing, text)

	step := programStep{text: text, run: func(ctx context.Context) error { return run(ctx, self.groups[group]) }}
	self.threads[thread] = append(self.threads[thread], step)
}

// addRequest adds a blocking call of r, or its start. check follows its completion.
func (p *interleaving) addRequest(rank, group int, text string, r allreduce.Request, blocking bool, check func() error) {
	if blocking {
		p.add(rank, group, "calls "+text, func(ctx context.Context, g *allreduce.Group) error {
			return errors.Join(g.Do(ctx, r), check())
		})
		return
	}

	var w *allreduce.Work
	startStep := len(p.listing)
	p.add(rank, group, "starts "+text, func(ctx context.Context, g *allreduce.Group) (err error) {
		w, err = g.Start(ctx, r)
		return err
	})

	// A channel may be obtained long before it is used.
	way := oneOf(p.rand, []string{"Wait", "Wait", "Wait with another context", "Done", "an early Done"})
	var done <-chan struct{}
	if way == "an early Done" {
		p.add(rank, group, "calls Done", func(context.Context, *allreduce.Group) error {
			done = w.Done()
			return nil
		})
	}

	p.pending = append(p.pending, func() {
		p.add(rank, group, fmt.Sprintf("awaits step %d with %s", startStep, way), func(ctx context.Context, _ *allreduce.Group) error {
			if done != nil {
				<-done
			}
			return errors.Join(awaitWith(ctx, w, way), check())
		})
	})
}

func awaitWith(ctx context.Context, w *allreduce.Work, way string) error {
	switch way {
	case "Done":
		<-w.Done()
	case "Wait with another context":
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
	}
	return w.Wait(ctx)
}

// payload returns data that identifies the next step. Its length selects one of the protocols.
func (p *interleaving) payload() []byte {
	n := oneOf(p.rand, []int{8, 8, 8, 5000, 600 << 10})
	return bytes.Repeat([]byte{byte(len(p.listing)%255 + 1)}, n)
}

func (p *interleaving) addCollective(group int) {
	want := p.payload()
	for rank := range p.ranks {
		x := make([]byte, len(want))
		if rank == 0 {
			copy(x, want)
		}
		text := fmt.Sprintf("an AllReduce of %d bytes", len(x))
		p.addRequest(rank, group, text, allreduce.AllReduceRequest(x, x, reduce.Sum), p.rand.IntN(3) == 0, comparison(x, want))
	}
}

func (p *interleaving) addAgree(group int) {
	for rank := range p.ranks {
		p.add(rank, group, "calls Agree", func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Agree(ctx, 1)
			return err
		})
	}
}

func (p *interleaving) addMessage(group, from, to int) {
	want := p.payload()
	got := make([]byte, len(want))
	tag := len(p.listing)

	send := allreduce.SendRequest(want, to)
	send.Tag = tag
	text := fmt.Sprintf("a send of %d bytes to %d", len(want), to)
	p.addRequest(from, group, text, send, p.rand.IntN(3) == 0, func() error { return nil })

	switch p.rand.IntN(8) {
	case 0:
		p.add(to, group, "calls Probe", func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Probe(ctx, from, tag)
			return err
		})
	case 1:
		p.add(to, group, "polls with TryProbe", func(ctx context.Context, g *allreduce.Group) error {
			return spinWithTryProbe(ctx, g, from, tag)
		})
	}

	source := oneOf(p.rand, []int{from, from, allreduce.AnySource})
	text = fmt.Sprintf("a receive from %d", source)
	p.addRequest(to, group, text, allreduce.RecvUpToRequest(got, source, tag), p.rand.IntN(2) == 0, comparison(got, want))
}

// spinWithTryProbe never blocks, so virtual time stands still meanwhile. It counts its attempts to end a stall.
func spinWithTryProbe(ctx context.Context, g *allreduce.Group, source, tag int) error {
	const maxAttempts = 5_000_000
	for attempt := 0; attempt < maxAttempts && ctx.Err() == nil; attempt++ {
		if _, found, err := g.TryProbe(source, tag); found || err != nil {
			return err
		}
		runtime.Gosched()
	}
	return errors.New("the message has not arrived")
}

// run runs p, and returns the time that its steps have taken.
func (p *interleaving) run(t *testing.T, configs []allreduce.Config) time.Duration {
	var ready sync.WaitGroup
	ready.Add(len(configs))
	begin := sync.OnceValue(time.Now)
	end := sync.OnceValue(time.Now)

	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, world *allreduce.Group) error {
		self := p.ranks[world.Rank()]
		defer self.close()
		err := self.open(ctx, world)
		ready.Done()
		if err != nil {
			return err
		}

		ready.Wait()
		begin()
		if err := self.runThreads(ctx); err != nil {
			return fmt.Errorf("%w\n%s", err, strings.Join(p.listing, "\n"))
		}

		// Other ranks may still need the messages that this one has buffered.
		defer end()
		return self.groups[barrierGroup].Barrier(ctx)
	}))
	return end().Sub(begin())
}

// open creates the groups, and their connections for messages. A rank that has to ask its peer to dial waits for a few
// milliseconds first.
func (r *interleavedRank) open(ctx context.Context, world *allreduce.Group) error {
	for i := range r.groups {
		g, err := world.Split(ctx, 0, 0)
		if err != nil {
			return err
		}
		r.groups[i] = g

		var exchanges []allreduce.Request
		for peer := range g.Size() {
			exchanges = append(exchanges, exchangeRequest[byte](nil, nil, peer))
		}
		if err := g.Do(ctx, allreduce.Batch(exchanges...)); err != nil {
			return err
		}
	}
	return nil
}

func (r *interleavedRank) runThreads(ctx context.Context) error {
	return errors.Join(concurrently(len(r.threads), func(thread int) error {
		for _, step := range r.threads[thread] {
			if err := step.run(ctx); err != nil {
				return fmt.Errorf("step %s: %w", step.text, err)
			}
		}
		return nil
	})...)
}

func (r *interleavedRank) close() {
	for _, g := range r.groups {
		_ = g.Close() // TestProgramsInVirtualTime checks this
	}
}
