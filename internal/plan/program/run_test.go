package program

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestPrograms checks that every algorithm gives the correct result in random execution orders: out
// of place and in place, in every Mode.
func TestPrograms(t *testing.T) {
	shapes := []struct {
		hosts  []int // the number of ranks on each
		shared bool
	}{
		{[]int{1}, true},
		{[]int{2}, true},
		{[]int{3}, true},
		{[]int{2, 2}, true},
		{[]int{3, 2}, true},
		{[]int{2, 2, 2}, false},
		{[]int{3, 2, 2}, true},
	}
	if testing.Short() {
		shapes = shapes[:4] // up to two hosts of two
	}

	rng := testenv.Rand(t)
	for c, name := range plantest.Algorithms() {
		for _, shape := range shapes {
			n := 0
			for _, size := range shape.hosts {
				n += size
			}
			sched, err := schedule.Lookup(c, name, schedule.Shape{
				Ranks:  n,
				Root:   n / 2,
				Hosts:  plantest.HostsOf(n, shape.hosts...),
				Shared: shape.shared,
			})
			require.NoError(t, err)
			runInAllModes(t, sched, rng)
		}
	}
}

// runInAllModes runs sched three times in every way that it supports.
func runInAllModes(t *testing.T, sched *schedule.Schedule, rng *rand.Rand) {
	if sched.InOrder() {
		checkSequences(t, sched, Compile, rng)
	}
	if sched.Direct() {
		return
	}

	modes := []Mode{Plain, Staged, Widened}
	if sched.Collective.Reduces() {
		modes = append(modes, Encoded)
	}
	for _, mode := range modes {
		for _, inPlace := range []bool{false, true} {
			if inPlace && sched.Collective.HasPairBlocks() {
				continue
			}
			what := fmt.Sprintf("%v %s of %d ranks, mode %d, in place %t", sched.Collective, sched.Name, sched.Ranks, mode, inPlace)
			for range 3 {
				it := newInterpreter(t, sched, inPlace, mode)
				require.NoError(t, it.run(rng), what)
				require.NoError(t, it.checkResult(), what)
			}
		}
	}
}

// An interpreter runs the programs of all ranks symbolically, in a random valid order. Each rank's
// input is a letter, a reduction parenthesizes its operands, and finishing prepends "=".
type interpreter struct {
	sched    *schedule.Schedule
	ranks    []*rankState
	inFlight map[queue][]string // oldest first
}

// A queue identifies an ordered sequence of messages.
type queue struct {
	from, to int
	inputs   bool
}

// A rankState is the program, the memory and the progress of one rank.
type rankState struct {
	*Program
	source, result map[int]string // by chunk of the plan
	scratchBufs    map[int32]string
	decoded        map[int]bool
	done           []bool // by operation of the flow
}

// An opID identifies operation i of a rank.
type opID struct {
	rank int
	i    int32
}

func newInterpreter(t *testing.T, sched *schedule.Schedule, inPlace bool, mode Mode) *interpreter {
	it := &interpreter{sched: sched, inFlight: map[queue][]string{}}
	for r := range sched.Ranks {
		p, err := CompileFor(sched, r, mode)
		require.NoError(t, err)

		s := newRankState(p, inPlace)
		s.done = make([]bool, len(p.Flow.Ops))
		it.ranks = append(it.ranks, s)
	}
	return it
}

// newRankState returns the memory of p's rank before the collective.
func newRankState(p *Program, inPlace bool) *rankState {
	s := &rankState{Program: p, source: map[int]string{}, result: map[int]string{}, scratchBufs: map[int32]string{}}
	s.decoded = map[int]bool{}
	if inPlace {
		s.result = s.source
	}

	layout := p.Schedule.Layout(1, 1)
	for c := range p.Schedule.Chunks {
		if _, ok := layout.Source(p.Rank, c); ok {
			s.source[c] = plantest.Letter(p.Rank)
		}
	}
	return s
}

// run executes operations until all programs finish or deadlock.
func (it *interpreter) run(rng *rand.Rand) error {
	unfinished := func(s *rankState) bool { return slices.Contains(s.done, false) }
	for slices.ContainsFunc(it.ranks, unfinished) {
		runnable := it.runnable()
		if len(runnable) == 0 {
			return errors.New("deadlock")
		}

		id := runnable[rng.IntN(len(runnable))]
		s := it.ranks[id.rank]
		o := &s.Flow.Ops[id.i]
		s.done[id.i] = true
		if err := it.execute(s, o); err != nil {
			return fmt.Errorf("rank %d operation %d (%+v) %w", id.rank, id.i, *o, err)
		}
	}
	return nil
}

// runnable returns the operations that can run now.
func (it *interpreter) runnable() []opID {
	var runnable []opID
	for r, s := range it.ranks {
		for i := range int32(len(s.done)) {
			if !s.done[i] && it.readyInFlow(s, i) {
				runnable = append(runnable, opID{r, i})
			}
		}
	}
	return runnable
}

// readyInFlow reports whether operation i of a flow can run, given its dependencies and the order of
// its route.
func (it *interpreter) readyInFlow(s *rankState, i int32) bool {
	o := &s.Flow.Ops[i]
	for _, d := range o.Deps {
		if !s.done[d] {
			return false
		}
	}
	for _, rt := range slices.Concat(s.Flow.Out, s.Flow.In) {
		if at := slices.Index(rt.Ops, i); at > 0 && !s.done[rt.Ops[at-1]] {
			return false
		}
	}
	return o.Kind != Receive || len(it.inFlight[s.queueOf(o)]) > 0
}

// execute runs o on the rank of s.
func (it *interpreter) execute(s *rankState, o *Op) error {
	chunk := s.Chunks[o.Chunk]
	var operands []string
	for _, loc := range o.From {
		v := it.read(s, chunk, loc)
		if v == "" {
			return fmt.Errorf("reads uninitialized location %+v", loc)
		}
		operands = append(operands, v)
	}

	if s.decoded[chunk] {
		return errors.New("uses a chunk that has been decoded")
	}
	s.decoded[chunk] = o.Kind == Decode

	v := it.apply(s, o, operands)
	if o.isMessage() && it.sched.Collective.Reduces() && o.Final != isFinished(v) {
		return fmt.Errorf("transfers %q", v)
	}

	it.write(s, chunk, o.To, v)
	for _, scratchBuf := range o.Frees {
		delete(s.scratchBufs, scratchBuf)
	}
	return nil
}

// apply returns the value that o computes, copies, sends or receives.
func (it *interpreter) apply(s *rankState, o *Op, operands []string) string {
	v := strings.Join(operands, "")
	switch o.Kind {
	case Send:
		q := s.queueOf(o)
		it.inFlight[q] = append(it.inFlight[q], v)
	case Receive:
		q := s.queueOf(o)
		v = it.inFlight[q][0]
		it.inFlight[q] = it.inFlight[q][1:]
	case Reduce:
		if len(operands) > 1 {
			v = "(" + v + ")"
		}
		if o.Finish {
			v = "=" + v
		}
	}
	return v
}

func (it *interpreter) read(s *rankState, chunk int, loc Location) string {
	switch loc.In {
	case Source:
		return s.source[chunk]
	case Result:
		return s.result[chunk]
	case Scratch:
		return s.scratchBufs[loc.N]
	}
	return ""
}

func (it *interpreter) write(s *rankState, chunk int, loc Location, v string) {
	switch loc.In {
	case Nowhere: // the destination of a Send
	case Result:
		s.result[chunk] = v
	default:
		s.scratchBufs[loc.N] = v
	}
}

// checkResult fails if a result has the wrong inputs or is not finished exactly once, or if a scratch buffer is
// still in use.
func (it *interpreter) checkResult() error {
	layout := it.sched.Layout(1, 1)
	reduces := it.sched.Collective.Reduces()
	for r, s := range it.ranks {
		for chunk := range it.sched.Chunks {
			if _, ok := layout.Result(r, chunk); !ok {
				continue
			}
			got := s.result[chunk]
			want := it.wantedInputs(r, chunk)
			if inputsOf(got) != want || isFinished(got) != reduces || strings.Count(got, "=") > 1 {
				return fmt.Errorf("rank %d ends with %q in chunk %d, want %q", r, got, chunk, want)
			}
		}
		if len(s.scratchBufs) > 0 {
			return fmt.Errorf("rank %d leaked scratch buffers %v", r, s.scratchBufs)
		}
	}
	return nil
}

// wantedInputs returns the letters expected in a chunk of rank r's result.
func (it *interpreter) wantedInputs(r, chunk int) string {
	layout := it.sched.Layout(1, 1)
	letters := ""
	for q := range it.sched.Collective.NumInputs(r, it.sched.Ranks) {
		if _, ok := layout.Source(q, chunk); ok {
			letters += plantest.Letter(q)
		}
	}
	return letters
}

// queueOf returns the queue of a Send or Receive.
func (s *rankState) queueOf(o *Op) queue {
	if o.Kind == Send {
		return queue{from: s.Rank, to: int(o.Peer), inputs: s.Flow.Out[o.Route].Inputs}
	}
	return queue{from: int(o.Peer), to: s.Rank, inputs: s.Flow.In[o.Route].Inputs}
}

// inputsOf returns the letters in v, sorted.
func inputsOf(v string) string {
	letters := slices.DeleteFunc([]rune(v), func(c rune) bool { return strings.ContainsRune("()=", c) })
	slices.Sort(letters)
	return string(letters)
}

func isFinished(v string) bool { return strings.HasPrefix(v, "=") }
