package p2p_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// The model of MPI's matching: take the receives of a rank in the order of their calls, leaving out the
// withdrawn ones. Each gets the first remaining message that it accepts from the source in its status.

// A planned message is one that a rank will send.
type planned struct {
	source, dest, tag int
	data              []byte
}

// A selector is the source and the tag of a receive.
type selector struct{ source, tag int }

func (s selector) accepts(m planned) bool {
	return (s.source == anySource || s.source == m.source) && (s.tag == anyTag || s.tag == m.tag)
}

// plan returns count messages among the ranks. Most are from rank 0 to rank 1, to use up that credit.
func plan(rnd *rand.Rand, ranks, count int) []planned {
	short := []int{0, 1, maxInline - 1, maxInline, maxInline, maxInline + 1}
	long := []int{pinnedFragment, pinnedFragment + 1, maxEager - 1, maxEager, maxEager + 1, large}
	data := random(large + count)

	messages := make([]planned, count)
	for i := range messages {
		sizes := short
		if rnd.IntN(12) == 0 {
			sizes = long
		}
		m := planned{dest: 1, tag: rnd.IntN(1 + rnd.IntN(8)), data: data[i:][:sizes[rnd.IntN(len(sizes))]]}
		if rnd.IntN(2) == 0 {
			m.source = rnd.IntN(ranks)
			m.dest = rnd.IntN(ranks)
		}
		messages[i] = m
	}
	return messages
}

// sendPlanned sends the messages of r. It blocks only in sends that are documented to be buffered.
func (r *rank) sendPlanned(ctx context.Context, rnd *rand.Rand, messages []planned) error {
	var started []*allreduce.Work
	charged := make([]int, r.Size())
	for _, m := range messages {
		if m.source != r.Rank() {
			continue
		}

		charged[m.dest] += len(m.data) + overhead
		isBuffered := len(m.data) <= maxInline && charged[m.dest] <= 256<<10
		if isBuffered && rnd.IntN(2) == 0 {
			if err := allreduce.SendTagged(ctx, r.Group, m.data, m.dest, m.tag); err != nil {
				return err
			}
			continue
		}
		w, err := r.Start(ctx, tagged(allreduce.SendRequest(m.data, m.dest), m.tag))
		if err != nil {
			return err
		}
		started = append(started, w)
	}

	for _, w := range started {
		if err := w.Wait(ctx); err != nil {
			return err
		}
	}
	return nil
}

// A modelReceiver receives the messages to one rank in random ways.
type modelReceiver struct {
	*rank
	rnd       *rand.Rand
	remaining []planned
	buffers   [4][]byte
}

func (r *rank) receivePlanned(ctx context.Context, rnd *rand.Rand, messages []planned) error {
	x := &modelReceiver{rank: r, rnd: rnd}
	x.remaining = slices.DeleteFunc(slices.Clone(messages), func(m planned) bool { return m.dest != r.Rank() })
	for i := range x.buffers {
		x.buffers[i] = make([]byte, large)
	}

	ways := []func(context.Context) error{x.receiveBlocking, x.receiveProbed, x.receiveStarted}
	for len(x.remaining) > 0 {
		if err := ways[rnd.IntN(len(ways))](ctx); err != nil {
			return fmt.Errorf("rank %d with %d messages left: %w", r.Rank(), len(x.remaining), err)
		}
	}
	return nil
}

// choose returns a selector that accepts some remaining message.
func (x *modelReceiver) choose() selector {
	m := x.remaining[x.rnd.IntN(len(x.remaining))]
	s := selector{source: m.source, tag: m.tag}
	if x.rnd.IntN(3) == 0 {
		s.source = anySource
	}
	if x.rnd.IntN(3) == 0 {
		s.tag = anyTag
	}
	return s
}

// check compares the result of a receive with the model, and removes its message.
func (x *modelReceiver) check(s selector, status allreduce.Status, dst []byte) error {
	i := slices.IndexFunc(x.remaining, func(m planned) bool { return m.source == status.Source && s.accepts(m) })
	if i < 0 {
		return fmt.Errorf("%+v got %+v, which was not sent", s, status)
	}

	m := x.remaining[i]
	if status.Tag != m.tag || !bytes.Equal(m.data, dst[:status.Count]) {
		return fmt.Errorf("%+v got %+v, want the data of the message with tag %d and %d bytes", s, status, m.tag, len(m.data))
	}
	x.remaining = slices.Delete(x.remaining, i, i+1)
	return nil
}

func (x *modelReceiver) receiveBlocking(ctx context.Context) error {
	s := x.choose()
	status, err := allreduce.RecvUpTo(ctx, x.Group, x.buffers[0], s.source, s.tag)
	if err != nil {
		return err
	}
	return x.check(s, status, x.buffers[0])
}

func (x *modelReceiver) receiveProbed(ctx context.Context) error {
	s := x.choose()
	probed, found, err := x.TryProbe(s.source, s.tag)
	if err == nil && !found {
		probed, err = x.Probe(ctx, s.source, s.tag)
	}
	if err != nil {
		return err
	}

	dst, status, err := allreduce.RecvNew[byte](ctx, x.Group, probed.Count, probed.Source, probed.Tag)
	if err != nil {
		return err
	}
	assert.Equal(x.t, probed, status)
	return x.check(s, status, dst)
}

// receiveStarted starts several receives. Only the first is sure to match, so it cancels the others.
func (x *modelReceiver) receiveStarted(ctx context.Context) error {
	var selectors []selector
	var started []*allreduce.Work
	for _, dst := range x.buffers {
		s := x.choose()
		w, err := x.Start(ctx, allreduce.RecvUpToRequest(dst, s.source, s.tag))
		if err != nil {
			return err
		}
		selectors = append(selectors, s)
		started = append(started, w)
	}

	for i, w := range started {
		canceled := (i > 0 || x.rnd.IntN(4) == 0) && w.Cancel()
		err := w.Wait(ctx)
		switch {
		case canceled:
			assert.ErrorIs(x.t, err, allreduce.ErrWithdrawn)
		case i > 0 && errors.Is(err, allreduce.ErrPeerLeft): // an earlier receive has taken the last message
		case err != nil:
			return err
		default:
			if err := x.check(selectors[i], w.Status(), x.buffers[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkAgainstModel runs a random plan, in which each rank closes the group as soon as it is done.
func checkAgainstModel(t *testing.T, ranks []*rank, rnd *rand.Rand) {
	ctx, cancel := context.WithTimeout(t.Context(), patience())
	defer cancel()
	messages := plan(rnd, len(ranks), 300)

	var running sync.WaitGroup
	for _, r := range ranks {
		seed := rnd.Uint64()
		running.Go(func() {
			sending := async(t, func() error { return r.sendPlanned(ctx, rand.New(rand.NewPCG(seed, 0)), messages) })
			assert.NoError(t, r.receivePlanned(ctx, rand.New(rand.NewPCG(seed, 1)), messages))
			<-sending.done
			assert.NoError(t, sending.err)
			assert.NoError(t, r.CloseContext(ctx))
		})
	}
	running.Wait()
}

// testModel runs checkAgainstModel on groups of s once, and many more times in a long test.
func testModel(t *testing.T, s setup, virtual bool) {
	run := func(t *testing.T) {
		rnd := testenv.Rand(t)
		s.size = 2 + rnd.IntN(3)
		if virtual {
			withRanks(t, s, func(t *testing.T, ranks []*rank) { checkAgainstModel(t, ranks, rnd) })
		} else {
			checkAgainstModel(t, join(t, s), rnd)
		}
	}

	t.Run("once", run)
	t.Run("long", func(t *testing.T) {
		testenv.Long(t)
		for range 20 {
			t.Run("", run)
		}
	})
}

func TestModel(t *testing.T) {
	t.Run("plain", func(t *testing.T) { testModel(t, setup{}, true) })
	t.Run("pinning", func(t *testing.T) { testModel(t, pinning, true) })
	t.Run("distant", func(t *testing.T) { testModel(t, setup{options: options{roundTrip: time.Millisecond}}, true) })
	t.Run("distant pinning", func(t *testing.T) {
		testModel(t, setup{options: options{pins: true, roundTrip: time.Millisecond}}, true)
	})
	t.Run("tcp", func(t *testing.T) { testModel(t, setup{driver: tcp.New(tcp.Config{Listen: "127.0.0.1"})}, false) })
}
