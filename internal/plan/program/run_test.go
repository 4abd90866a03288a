package program

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// An interpreter runs the programs of all ranks symbolically, in a random valid order. Each rank's
// input is a letter, a reduction parenthesizes its operands, and finishing prepends "=".
type interpreter struct {
	programs []*Program
	inPlace  bool
	ranks    []*state
	inFlight map[queue][]string
	signals  []int
}

// A queue identifies an ordered sequence of messages.
type queue struct {
	from, to int
	inputs   bool
}

// state is the memory and program counter of one rank.
type state struct {
	source, result map[int]string // by chunk of the plan
	slots          map[int32]string
	at             int // position in a shared-memory program
	done           []bool
}

func newInterpreter(t *testing.T, sched *schedule.Schedule, inPlace bool, mode Mode) *interpreter {
	it := &interpreter{inPlace: inPlace, inFlight: map[queue][]string{}, signals: make([]int, sched.Ranks)}
	l := sched.Layout(1, 1)
	for r := range sched.Ranks {
		p, err := CompileFor(sched, r, mode)
		require.NoError(t, err)
		s := &state{source: map[int]string{}, result: map[int]string{}}
		if inPlace {
			s.result = s.source
		}
		for c := range sched.Chunks {
			if _, ok := l.Source(r, c); ok {
				s.source[c] = string(rune('A' + r))
			}
		}
		it.programs, it.ranks = append(it.programs, p), append(it.ranks, s)
	}
	return it
}

// run executes operations until all programs finish or deadlock.
func (it *interpreter) run(rng *rand.Rand) error {
	for {
		var runnable []func() error
		ended := true
		for r := range it.ranks {
			more, left := it.runnable(r)
			runnable, ended = append(runnable, more...), ended && !left
		}
		switch {
		case ended:
			return nil
		case len(runnable) == 0:
			return fmt.Errorf("deadlock")
		}
		if err := runnable[rng.IntN(len(runnable))](); err != nil {
			return err
		}
	}
}

// runnable returns the operations that rank r can run now, and whether it has any left.
func (it *interpreter) runnable(r int) (runnable []func() error, left bool) {
	p, s := it.programs[r], it.ranks[r]
	if p.Flow == nil {
		if s.at == len(p.SharedOps) {
			return nil, false
		}
		o := &p.SharedOps[s.at]
		if o.Kind == Await && slices.ContainsFunc(o.From, func(loc Location) bool { return it.signals[loc.N] <= int(o.Chunk) }) {
			return nil, true
		}
		return []func() error{func() error { s.at++; return it.do(r, int32(s.at-1), o) }}, true
	}
	if s.done == nil {
		s.done, s.slots = make([]bool, len(p.Flow.Ops)), map[int32]string{}
	}
	if !slices.Contains(s.done, false) {
		return nil, false
	}
	for i := range p.Flow.Ops {
		if it.ready(r, p.Flow, int32(i)) {
			runnable = append(runnable, func() error { s.done[i] = true; return it.do(r, int32(i), &p.Flow.Ops[i]) })
		}
	}
	return runnable, true
}

// ready reports whether operation i can run, given its dependencies and the order of its route.
func (it *interpreter) ready(r int, f *Flow, i int32) bool {
	s, o := it.ranks[r], &f.Ops[i]
	if s.done[i] || slices.ContainsFunc(o.Deps, func(d int32) bool { return !s.done[d] }) {
		return false
	}
	for _, rt := range append(slices.Clone(f.Out), f.In...) {
		if at := slices.Index(rt.Ops, i); at > 0 && !s.done[rt.Ops[at-1]] {
			return false
		}
	}
	return o.Kind != Receive || len(it.inFlight[queue{int(o.Peer), r, it.programs[r].Flow.In[o.Route].Inputs}]) > 0
}

func (it *interpreter) do(r int, i int32, o *Op) error {
	s := it.ranks[r]
	if o.Kind == Signal {
		if it.signals[r]++; it.signals[r] != int(o.Chunk)+1 {
			return fmt.Errorf("rank %d publishes signal %d, want %d", r, o.Chunk, it.signals[r]-1)
		}
	}
	if o.Kind == Signal || o.Kind == Await {
		return nil
	}
	chunk := it.programs[r].Chunks[o.Chunk]
	var operands []string
	for _, loc := range o.From {
		v := *it.at(r, chunk, loc)
		if v == "" {
			return fmt.Errorf("rank %d operation %d (%+v) reads uninitialized location %+v", r, i, *o, loc)
		}
		operands = append(operands, v)
	}
	v := strings.Join(operands, "")
	switch o.Kind {
	case Send:
		link := queue{r, int(o.Peer), it.programs[r].Flow.Out[o.Route].Inputs}
		it.inFlight[link] = append(it.inFlight[link], v)
	case Receive:
		link := queue{int(o.Peer), r, it.programs[r].Flow.In[o.Route].Inputs}
		v, it.inFlight[link] = it.inFlight[link][0], it.inFlight[link][1:]
	case Reduce:
		if len(operands) > 1 {
			v = "(" + v + ")"
		}
		if o.Finish {
			v = "=" + v
		}
	}
	if (o.Kind == Send || o.Kind == Receive) && it.programs[r].Schedule.Collective.Reduces() && o.Final != (v[0] == '=') {
		return fmt.Errorf("rank %d operation %d (%+v) transfers %q", r, i, *o, v)
	}
	for _, loc := range append([]Location{o.To}, o.CopyTo...) {
		if loc.In != Nowhere {
			it.put(r, chunk, loc, v)
		}
	}
	for _, slot := range o.Frees {
		delete(s.slots, slot)
	}
	return nil
}

func (it *interpreter) at(r, chunk int, loc Location) *string {
	var v string
	switch s := it.ranks[r]; loc.In {
	case Source:
		v = s.source[chunk]
	case Result:
		v = s.result[chunk]
	case Slot:
		v = s.slots[loc.N]
	case PeerSource:
		v = it.ranks[loc.N].source[chunk]
	case PeerResult:
		if v = it.ranks[loc.N].result[-1-chunk]; v == "" {
			v = it.ranks[loc.N].result[chunk]
		}
	}
	return &v
}

func (it *interpreter) put(r, chunk int, loc Location, v string) {
	s := it.ranks[r]
	switch {
	case loc.In == PeerResult:
		it.ranks[loc.N].result[chunk] = v
	case loc.In == Result:
		s.result[chunk] = v
	case s.done == nil: // a chunk staged for the root to read
		s.result[-1-chunk] = v
	default:
		s.slots[loc.N] = v
	}
}

// want returns the letters expected in a chunk of rank r's result.
func want(sched *schedule.Schedule, r, chunk int) string {
	l, all := sched.Layout(1, 1), ""
	for q := range sched.Ranks {
		if _, ok := l.Source(q, chunk); ok && (!sched.Collective.Reduces() || q < sched.Collective.NumInputs(r, sched.Ranks)) {
			all += string(rune('A' + q))
		}
	}
	return all
}

// TestPrograms checks that every algorithm gives the correct result in random execution orders: out
// of place and in place, in every Mode.
func TestPrograms(t *testing.T) {
	rng := testenv.Rand(t)
	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			for n := 1; n <= 7; n++ {
				hosts := [][]int{{0}, {0, 1}, {0, 1, 2}, {0, 1}, {0, 1, 2}, {0, 1}, {0, 1, 2}}[n-1 : n]
				for r := len(hosts[0]); r < n; r += 2 {
					hosts = append(hosts, []int{r, r + 1}[:min(2, n-r)])
				}
				sched, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Root: n / 2, Hosts: hosts, Shared: n != 6})
				require.NoError(t, err)
				for mode := range 6 {
					p, err := Compile(sched, 0)
					require.NoError(t, err)
					if mode%2 == 1 && c.HasPairBlocks() || Mode(mode/2) != Plain && p.UsesSharedMemory() {
						continue
					}
					for range 3 {
						it := newInterpreter(t, sched, mode%2 == 1, Mode(mode/2))
						require.NoError(t, it.run(rng), "%v %s of %d ranks, mode %d", c, name, n, mode)
						it.verify(t, sched, fmt.Sprintf("%v %s of %d ranks, mode %d", c, name, n, mode))
					}
				}
			}
		}
	}
}

func (it *interpreter) verify(t *testing.T, sched *schedule.Schedule, what string) {
	l := sched.Layout(1, 1)
	for r, s := range it.ranks {
		for chunk := range sched.Chunks {
			if _, ok := l.Result(r, chunk); !ok {
				continue
			}
			got := s.result[chunk]
			letters := strings.Split(strings.NewReplacer("(", "", ")", "", "=", "").Replace(got), "")
			slices.Sort(letters)
			finished := strings.HasPrefix(got, "=")
			if strings.Join(letters, "") != want(sched, r, chunk) || finished != sched.Collective.Reduces() ||
				strings.Count(got, "=") > 1 {
				t.Fatalf("%s: rank %d ends with %q in chunk %d, want %q", what, r, got, chunk, want(sched, r, chunk))
			}
		}
		if len(s.slots) > 0 {
			t.Fatalf("%s: rank %d leaked slots %v", what, r, s.slots)
		}
	}
}
