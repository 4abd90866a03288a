package allreduce_test

// This file generates correct programs, none of which may be aborted or hang.
//
// A program is one sequence of steps, each of which involves some goroutines of some ranks. Every goroutine
// performs its steps in that order. The earliest incomplete step can therefore always complete, even if no send
// is buffered.

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

var programCount = flag.Int("programs", 100, "number of generated programs; -short runs a fifth")

// forEachProgram runs one in every stride programs as a subtest, which can be repeated alone.
func forEachProgram(t *testing.T, stride int, test func(*testing.T, *rand.Rand)) {
	if testing.Short() {
		stride *= 5
	}
	seed := testenv.Seed(t)
	for i := 0; i < *programCount; i += stride {
		t.Run(fmt.Sprint(i), func(t *testing.T) { test(t, rand.New(rand.NewPCG(seed, uint64(i)))) })
	}
}

func TestProgramsInVirtualTime(t *testing.T) {
	forEachProgram(t, 1, func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			pauses := []time.Duration{time.Millisecond, 300 * time.Millisecond, 15 * time.Second}
			switch n := r.IntN(100); { // the groups' timers make long pauses expensive
			case n < 2 && !testing.Short():
				pauses = append(pauses, 2*time.Hour)
			case n < 20:
				pauses = append(pauses, 2*defaultJoinTimeout)
			}

			link := oneOf(r, []inproc.Config{{}, {Latency: 20 * time.Millisecond}, {Bandwidth: 200e3}})
			p := generateProgram(r, pauses)
			configs := sameConfigs(len(p.threads), using(modeledNetwork(link)))
			for _, client := range attachStore(configs) {
				defer client.Close()
			}
			p.run(t, configs)
		})
	})
}

// These programs use the embedded store, which moves whenever its rank closes.
func TestProgramsOnRealTransports(t *testing.T) {
	testenv.Long(t)
	testenv.SetHome(t)
	for name, configs := range sorted(topologies()) {
		t.Run(name, func(t *testing.T) {
			forEachProgram(t, 50, func(t *testing.T, r *rand.Rand) {
				t.Setenv("RINGO_STORE", "file://"+t.TempDir())
				p := generateProgram(r, []time.Duration{time.Millisecond, 10 * time.Millisecond, 100 * time.Millisecond})
				p.run(t, configs(len(p.threads), allreduce.Config{}))
			})
		})
	}
}

func oneOf[T any](r *rand.Rand, choices []T) T { return choices[r.IntN(len(choices))] }

const (
	threadsPerRank = 3
	listenerTag    = allreduce.MaxTag
)

// A generatedProgram can run once.
type generatedProgram struct {
	rand    *rand.Rand
	threads [][threadsPerRank][]programStep // by launch rank
	world   []*participant
	open    []*participant // those that have no step for Close yet
	paused  time.Duration  // the sum of all pauses
	listing []string

	groups   [][]*participant
	recovers bool // a rank does not close a group after an error, so that it can call Shrink

	// withLimit returns the context for one call. It is applied just before the call, so that no time passes under
	// a deadline while a step waits for another goroutine of its rank.
	withLimit func(context.Context) context.Context
}

type programStep struct {
	index int // in the listing
	text  string
	run   func(context.Context) error
}

// A participant is one rank of one group.
type participant struct {
	name             string
	launchRank, rank int
	group            []*participant
	parent           *participant // nil in the world
	mainThread       int          // calls the collectives
	listens          bool

	g      *allreduce.Group
	closed bool
	joined chan struct{}  // closed when Join or Split has returned
	steps  sync.WaitGroup // those that precede Close

	mu          sync.Mutex
	beforeClose []func() error
	afterClose  func() error // may be nil
}

// awaitGroup waits until m.g is set, and reports false if it never will be.
func (m *participant) awaitGroup() bool {
	if m.parent != nil && !m.parent.awaitGroup() {
		return false
	}
	<-m.joined
	return m.g != nil
}

func (m *participant) deferUntilClose(f func() error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.beforeClose = append(m.beforeClose, f)
}

// submit runs r and then check. If started is set, it waits for r only before Close.
func (m *participant) submit(ctx context.Context, r allreduce.Request, started bool, check func() error) error {
	if !started {
		return errors.Join(m.g.Do(ctx, r), check())
	}

	w, err := m.g.Start(ctx, r)
	if err == nil {
		m.deferUntilClose(func() error { return errors.Join(w.Wait(ctx), check()) })
	}
	return err
}

// generateProgram returns a program of 2 to 5 ranks whose pauses have the given lengths.
func generateProgram(r *rand.Rand, pauses []time.Duration) *generatedProgram {
	p := new(generatedProgram)
	p.generate(r, 2+r.IntN(4), pauses)
	return p
}

// begin makes p, of which only the field recovers may be set, a program of size ranks without any steps.
func (p *generatedProgram) begin(r *rand.Rand, size int) {
	ranks := make([]int, size)
	for rank := range ranks {
		ranks[rank] = rank
	}
	p.rand = r
	p.threads = make([][threadsPerRank][]programStep, len(ranks))
	p.withLimit = func(ctx context.Context) context.Context { return ctx }
	p.world = p.addGroup("world", ranks)
}

// generate is like begin, and adds random steps.
func (p *generatedProgram) generate(r *rand.Rand, size int, pauses []time.Duration) {
	p.begin(r, size)

	const maxSteps = 60
	firstClose := r.IntN(maxSteps / 2)
	for step := 0; len(p.open) > 0; step++ {
		m := oneOf(r, p.open)
		peers := slices.DeleteFunc(slices.Clone(m.group), func(m *participant) bool { return !slices.Contains(p.open, m) })
		complete := len(peers) == len(m.group)

		switch n := r.IntN(100); {
		case step > maxSteps, n < 20 && step > firstClose:
			p.addClose(m)
		case n < 30 && !m.listens:
			p.addListener(m)
		case n < 45 && complete:
			p.addCollective(m.group)
		case n < 50 && complete:
			p.addSplit(m.group)
		case n >= 85 && n < 90 && !p.recovers: // a pool has no deadlines
			p.addPool(m, peers, 0)
		case n < 90:
			p.addMessage(m, oneOf(r, peers))
		default:
			p.addPause(m, oneOf(r, pauses))
		}
	}
}

func (p *generatedProgram) addGroup(name string, launchRanks []int) []*participant {
	group := make([]*participant, len(launchRanks))
	for rank, launchRank := range launchRanks {
		group[rank] = &participant{
			name:       fmt.Sprintf("%s[%d]", name, rank),
			launchRank: launchRank,
			rank:       rank,
			group:      group,
			mainThread: p.anyThread(),
			joined:     make(chan struct{}),
		}
	}
	p.open = append(p.open, group...)
	p.groups = append(p.groups, group)
	return group
}

func (p *generatedProgram) anyThread() int { return p.rand.IntN(threadsPerRank) }

// add appends a step of m to one of the goroutines of its rank.
func (p *generatedProgram) add(m *participant, thread int, text string, run func(context.Context) error) {
	index := len(p.listing)
	text = fmt.Sprintf("%d: rank %d, goroutine %d: %s %s", index, m.launchRank, thread, m.name, text)
	p.listing = append(p.listing, text)

	precedesClose := slices.Contains(p.open, m)
	if precedesClose {
		m.steps.Add(1)
	}
	steps := &p.threads[m.launchRank][thread]
	*steps = append(*steps, programStep{index: index, text: text, run: func(ctx context.Context) error {
		if precedesClose {
			defer m.steps.Done()
		}
		if joined := m.awaitGroup(); !joined { // Split has reported why
			return nil
		}
		return run(ctx)
	}})
}

func (p *generatedProgram) addPause(m *participant, d time.Duration) {
	p.paused += d
	p.add(m, p.anyThread(), fmt.Sprint("pauses for ", d), func(context.Context) error {
		<-time.After(d)
		return nil
	})
}

func (p *generatedProgram) addClose(m *participant) {
	p.open = slices.DeleteFunc(p.open, func(other *participant) bool { return other == m })
	p.add(m, p.anyThread(), "closes", func(ctx context.Context) (err error) {
		m.steps.Wait()
		for _, f := range m.beforeClose {
			err = errors.Join(err, f())
		}
		if p.recovers && (err != nil || ctx.Err() != nil) {
			return err
		}

		m.closed = true
		err = errors.Join(err, m.g.CloseContext(p.withLimit(ctx)))
		if m.afterClose != nil {
			err = errors.Join(err, m.afterClose())
		}
		return err
	})
}

func (p *generatedProgram) addSplit(parent []*participant) {
	var launchRanks [2][]int // by color
	colors := make([]int, len(parent))
	for rank, m := range parent {
		color := p.rand.IntN(len(launchRanks))
		colors[rank] = color
		launchRanks[color] = append(launchRanks[color], m.launchRank)
	}

	var children [2][]*participant
	for color := range children {
		children[color] = p.addGroup(fmt.Sprintf("group%d.%d", len(p.listing), color), launchRanks[color])
	}
	for rank, m := range parent {
		color := colors[rank]
		child := children[color][slices.Index(launchRanks[color], m.launchRank)]
		child.parent = m
		p.add(m, m.mainThread, "splits off "+child.name, func(ctx context.Context) (err error) {
			defer close(child.joined)
			child.g, err = m.g.Split(p.withLimit(ctx), color, 0)
			return err
		})
	}
}

// payload returns data that identifies the next step. Its length selects one of the protocols.
func (p *generatedProgram) payload() []byte {
	n := oneOf(p.rand, []int{0, 8, 8, 8, 8, allreduce.MaxBufferedSend, 5000, 5000, 600 << 10})
	return bytes.Repeat([]byte{byte(len(p.listing)%255 + 1)}, n)
}

// comparison returns a function that compares the contents of got and want.
func comparison(got, want []byte) func() error {
	return func() error {
		if !bytes.Equal(got, want) {
			return errors.New("wrong data")
		}
		return nil
	}
}

// addCollective adds an AllReduce, or a Broadcast, which the root can complete before the others have begun.
func (p *generatedProgram) addCollective(group []*participant) {
	want := p.payload()
	root := p.rand.IntN(len(group))
	name := oneOf(p.rand, []string{"AllReduce", "Broadcast"})
	for rank, m := range group {
		x := make([]byte, len(want))
		if rank == root {
			copy(x, want)
		}
		r := allreduce.AllReduceRequest(x, x, reduce.Sum)
		if name == "Broadcast" {
			r = allreduce.BroadcastRequest(x, x, root)
		}

		started := p.rand.IntN(4) == 0
		text := fmt.Sprintf("calls %s with %d bytes from %d (started: %v)", name, len(x), root, started)
		p.add(m, m.mainThread, text, func(ctx context.Context) error {
			return m.submit(p.withLimit(ctx), r, started, comparison(x, want))
		})
	}
}

// addMessage adds a send and its receive. The messages between two goroutines share a tag, so their order matters.
func (p *generatedProgram) addMessage(from, to *participant) {
	sender, receiver := p.anyThread(), p.anyThread()
	tag := (from.rank*threadsPerRank+sender)*threadsPerRank + receiver
	if p.recovers {
		// A started receive may reach its deadline while its goroutine goes on. The next receive must not get its message.
		tag = len(p.listing)
	}
	want := p.payload()

	send := allreduce.SendRequest(want, to.rank)
	send.Tag = tag
	started := p.rand.IntN(3) == 0
	text := fmt.Sprintf("sends %d bytes to %d with tag %d (started: %v)", len(want), to.rank, tag, started)
	p.add(from, sender, text, func(ctx context.Context) error {
		return from.submit(p.withLimit(ctx), send, started, func() error { return nil })
	})

	source := from.rank
	if from != to && p.rand.IntN(2) == 0 {
		source = allreduce.AnySource
	}
	way := oneOf(p.rand, []string{"Do", "Do", "Start", "Probe", "TryProbe", "deadline"})
	p.add(to, receiver, fmt.Sprintf("receives from %d with %s", source, way), func(ctx context.Context) error {
		got := make([]byte, len(want))
		r := allreduce.RecvUpToRequest(got, source, tag)
		var err error
		switch way {
		case "deadline":
			return errors.Join(pollWithDeadline(p.withLimit(ctx), to.g, r), comparison(got, want)())
		case "Probe":
			_, err = to.g.Probe(p.withLimit(ctx), source, tag)
		case "TryProbe":
			err = pollWithTryProbe(p.withLimit(ctx), to.g, source, tag)
		}
		if err != nil {
			return err
		}
		return to.submit(p.withLimit(ctx), r, way == "Start", comparison(got, want))
	})
}

func pollWithDeadline(ctx context.Context, g *allreduce.Group, r allreduce.Request) error {
	for d := time.Microsecond; ; d *= 4 {
		limited, cancel := context.WithTimeout(ctx, d)
		err := g.Do(limited, r)
		cancel()
		if !errors.Is(err, allreduce.ErrWithdrawn) || ctx.Err() != nil {
			return err
		}
	}
}

var errNoMessage = errors.New("TryProbe has found no message")

func pollWithTryProbe(ctx context.Context, g *allreduce.Group, source, tag int) error {
	for d := time.Microsecond; ctx.Err() == nil; d = min(2*d, time.Second) {
		if _, found, err := g.TryProbe(source, tag); found || err != nil {
			return err
		}
		<-time.After(d)
	}
	return fmt.Errorf("%w: %w", errNoMessage, ctx.Err())
}

// addListener adds a goroutine that waits for a message that no peer sends.
func (p *generatedProgram) addListener(m *participant) {
	m.listens = true
	source := oneOf(p.rand, []int{allreduce.AnySource, p.rand.IntN(len(m.group))})
	end := oneOf(p.rand, []string{"cancellation", "Close", "own message"})
	if end == "own message" {
		source = allreduce.AnySource
	}

	idles := p.rand.IntN(2) == 0

	p.add(m, p.anyThread(), fmt.Sprintf("listens to %d until its %s (idle: %v)", source, end, idles), func(ctx context.Context) error {
		listening, cancel := context.WithCancel(ctx)
		if idles {
			listening = allreduce.Idle(listening)
		}
		result := make(chan error, 1)
		go func() {
			defer cancel()
			err := allreduce.RecvTagged[byte](listening, m.g, nil, source, listenerTag)
			if errors.Is(err, allreduce.ErrPeerLeft) || errors.Is(err, allreduce.ErrWithdrawn) || errors.Is(err, allreduce.ErrClosed) {
				err = nil // Close reports an abort
			}
			result <- err
		}()

		switch end {
		case "Close":
			m.afterClose = func() error { return <-result }
		case "cancellation":
			m.deferUntilClose(func() error {
				cancel()
				return <-result
			})
		default:
			m.deferUntilClose(func() error {
				return errors.Join(allreduce.SendTagged[byte](ctx, m.g, nil, m.rank, listenerTag), <-result)
			})
		}
		return nil
	})
}

// run runs p, and reports the first step that fails or hangs.
func (p *generatedProgram) run(t *testing.T, configs []allreduce.Config) {
	listing := strings.Join(p.listing, "\n")
	limit := p.paused + 10*time.Minute
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	hung := time.AfterFunc(2*limit, func() {
		debug.SetTraceback("all")
		panic(t.Name() + " ignores its context:\n" + listing)
	})
	defer hung.Stop()

	var failure sync.Once
	runThread := func(steps []programStep) {
		for _, step := range steps {
			if err := errors.Join(step.run(ctx), ctx.Err()); err != nil {
				failure.Do(func() { t.Errorf("step %s: %v\n%s", step.text, err, listing) })
				cancel()
			}
		}
	}

	requireNoErrors(t, concurrently(len(configs), func(rank int) error {
		c := configs[rank]
		c.Rank = rank
		c.WorldSize = len(configs)
		c.Logger = discard
		g, err := allreduce.Join(ctx, c)
		if err != nil {
			return err
		}

		m := p.world[rank]
		m.g = g
		close(m.joined)

		var threads sync.WaitGroup
		for _, steps := range p.threads[rank] {
			threads.Go(func() { runThread(steps) })
		}
		threads.Wait()
		return nil
	}))
}
