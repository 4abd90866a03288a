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

// TestBruckSequences checks the sequences of CompileBruck on equal and unequal hosts, with consecutive
// and interleaved ranks.
func TestBruckSequences(t *testing.T) {
	layouts := [][][]int{
		plantest.HostsOf(4, 1),
		plantest.HostsOf(7, 1),
		{{0, 1}, {2, 3}},
		{{0, 1, 2}, {3}, {4, 5}},
		{{0}, {1, 2, 3, 4, 5}},
		{{0, 2}, {1, 3}},
		{{0, 3, 5}, {1}, {2, 4}},
	}

	compile := func(sched *schedule.Schedule, rank int) (*Program, error) { return CompileBruck(sched, rank), nil }
	rng := testenv.Rand(t)
	for _, c := range []schedule.Collective{schedule.AllReduce, schedule.AllGather, schedule.Scan} {
		for _, hosts := range layouts {
			n := len(slices.Concat(hosts...))
			sched, err := schedule.Lookup(c, "flat", schedule.Shape{Ranks: n, Hosts: hosts, Shared: true})
			require.NoError(t, err)
			checkSequences(t, sched, compile, rng)
		}
	}
}

// checkSequences runs the sequences of sched with one window and with several, in and out of place.
func checkSequences(t *testing.T, sched *schedule.Schedule, compile func(*schedule.Schedule, int) (*Program, error), rng *rand.Rand) {
	for _, windows := range []int{1, 4} {
		for _, inPlace := range []bool{false, true} {
			if inPlace && sched.Collective.HasPairBlocks() {
				continue
			}

			m := &sequenceMachine{queues: map[queueID][]sentFragment{}}
			for range windows {
				m.windows = append(m.windows, &interpreter{sched: sched})
			}
			for rank := range sched.Ranks {
				p, err := compile(sched, rank)
				require.NoError(t, err)
				m.addRank(p, inPlace)
			}

			what := fmt.Sprintf("%v %s of %d ranks, %d windows, in place %t", sched.Collective, sched.Name, sched.Ranks, windows, inPlace)
			require.NoError(t, m.run(rng), what)
		}
	}
}

// A sequenceMachine runs the sequences of all ranks symbolically, like an interpreter. Wherever a send may be a
// loan, it reads the sender's memory as late as possible.
type sequenceMachine struct {
	windows   []*interpreter // the memory of each window
	positions []position     // by rank
	queues    map[queueID][]sentFragment
	inPlace   bool
}

type position struct{ pass, step int }

type queueID struct{ from, to, lane int }

// A sentFragment is one window of a message.
type sentFragment struct {
	window, chunk int
	read          func() string
}

func (m *sequenceMachine) addRank(p *Program, inPlace bool) {
	m.inPlace = inPlace
	m.positions = append(m.positions, position{})
	for _, w := range m.windows {
		w.ranks = append(w.ranks, newRankState(p, inPlace))
	}
}

// run runs the steps of random ranks until all have finished, and checks the results.
func (m *sequenceMachine) run(rng *rand.Rand) error {
	for {
		var unfinished, runnable []int
		for rank := range m.positions {
			if s, _, ok := m.nextStep(rank); ok {
				unfinished = append(unfinished, rank)
				if m.hasOperands(rank, s) {
					runnable = append(runnable, rank)
				}
			}
		}

		if len(unfinished) == 0 {
			return m.checkResults()
		}
		if len(runnable) == 0 {
			return fmt.Errorf("ranks %v are deadlocked", unfinished)
		}
		rank := runnable[rng.IntN(len(runnable))]
		if err := m.runStep(rank); err != nil {
			return fmt.Errorf("rank %d at %+v: %w", rank, m.positions[rank], err)
		}
	}
}

// nextStep moves rank to its next step that has a window, and returns both.
func (m *sequenceMachine) nextStep(rank int) (s *Step, window int, ok bool) {
	sequence := m.windows[0].ranks[rank].Sequence
	skew := min(len(m.windows)-1, 1) // nothing lags if there is one window
	for p := &m.positions[rank]; p.pass < len(m.windows)+skew*sequence.MaxLag; p.pass++ {
		for ; p.step < len(sequence.Steps); p.step++ {
			s := &sequence.Steps[p.step]
			if window := p.pass - skew*s.Lag; window >= 0 && window < len(m.windows) {
				return s, window, true
			}
		}
		p.step = 0
	}
	return nil, 0, false
}

func (m *sequenceMachine) hasOperands(rank int, s *Step) bool {
	return !slices.ContainsFunc(s.From, func(from Operand) bool {
		return from.Message != nil && len(m.queues[queueID{from.Message.Peer, rank, from.Message.Lane}]) == 0
	})
}

func (m *sequenceMachine) runStep(rank int) error {
	s, window, _ := m.nextStep(rank)
	m.positions[rank].step++
	it := m.windows[window]
	state := it.ranks[rank]
	chunk := state.Chunks[s.Chunk]

	var operands []string
	for _, from := range s.From {
		v := it.read(state, chunk, from.Location)
		if from.Message != nil {
			id := queueID{from.Message.Peer, rank, from.Message.Lane}
			f := m.queues[id][0]
			m.queues[id] = m.queues[id][1:]
			if f.window != window || f.chunk != chunk {
				return fmt.Errorf("receives window %d of chunk %d, want %d of %d", f.window, f.chunk, window, chunk)
			}
			v = f.read()
		}
		if v == "" {
			return errors.New("reads uninitialized memory")
		}
		operands = append(operands, v)
	}

	v := strings.Join(operands, "")
	if s.Finish {
		v = "=" + v
	}
	it.write(state, chunk, s.To, v)

	read := func() string { return v }
	if mayLend := s.sendsSource() && !(m.inPlace && s.Overwritten); mayLend {
		read = func() string { return state.source[chunk] }
	}
	for _, message := range s.Messages {
		id := queueID{rank, message.Peer, message.Lane}
		m.queues[id] = append(m.queues[id], sentFragment{window, chunk, read})
	}
	return nil
}

func (m *sequenceMachine) checkResults() error {
	for id, unread := range m.queues {
		if len(unread) > 0 {
			return fmt.Errorf("lane %+v has %d unread fragments", id, len(unread))
		}
	}

	for _, it := range m.windows {
		for _, state := range it.ranks {
			for _, i := range state.Sequence.Copies {
				state.result[state.Chunks[i]] = state.source[state.Chunks[i]]
			}
			clear(state.scratchBufs) // a sequence does not free them
		}
		if err := it.checkResult(); err != nil {
			return err
		}
	}
	return nil
}
