package plantest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// An Interleaver interprets all operations, independently of package verify. Each rank runs in
// program order, ranks are interleaved randomly, and sends never block.
//
// Values are strings. An input is the [Letter] of its rank, a reduction is enclosed in parentheses,
// and a finished value in square brackets: "[((AB)C)]".
type Interleaver struct {
	// Sent, if non-nil, is called for each value sent.
	Sent func(value string)

	plan     schedule.Plan
	next     []int               // by rank: index of the next step
	held     [][]string          // by rank and chunk
	acc      [][]string          // accumulators, by rank and chunk
	inFlight map[route][]message // oldest first
}

type route struct{ from, to int }

// A message holds one value per chunk.
type message []string

// ErrStuck is returned by [Interleaver.Run] if no rank can take its next step.
var ErrStuck = errors.New("deadlock")

// NewInterleaver returns an interleaver that can run p once.
func NewInterleaver(p schedule.Plan) *Interleaver {
	il := &Interleaver{
		plan:     p,
		next:     make([]int, p.Ranks),
		inFlight: map[route][]message{},
	}
	for r := range p.Ranks {
		il.held = append(il.held, make([]string, p.Chunks))
		il.acc = append(il.acc, make([]string, p.Chunks))
		for c := range p.Chunks {
			if p.InSource(r, c) {
				il.held[r][c] = Letter(r)
			}
		}
	}
	return il
}

// Run executes the plan and returns the results of all ranks. It fails if one of them is wrong.
func (il *Interleaver) Run(rng *rand.Rand) (string, error) {
	for !il.ended() {
		var runnable []int
		for r := range il.plan.Ranks {
			if il.runnable(r) {
				runnable = append(runnable, r)
			}
		}
		if len(runnable) == 0 {
			return "", ErrStuck
		}

		r := runnable[rng.IntN(len(runnable))]
		s := il.plan.Steps[r][il.next[r]]
		if err := il.step(r, s); err != nil {
			return "", fmt.Errorf("rank %d %v: %w", r, s, err)
		}
		il.next[r]++
	}
	return il.checkResult()
}

// ended reports whether every rank has taken all its steps.
func (il *Interleaver) ended() bool {
	for r, next := range il.next {
		if next < len(il.plan.Steps[r]) {
			return false
		}
	}
	return true
}

// runnable reports whether rank r has a next step and need not wait for it.
func (il *Interleaver) runnable(r int) bool {
	if il.next[r] == len(il.plan.Steps[r]) {
		return false
	}
	s := il.plan.Steps[r][il.next[r]]
	switch s.Op {
	case schedule.Recv, schedule.RecvReduce, schedule.RecvLoad, schedule.RecvFold:
		return len(il.inFlight[route{s.Peer, r}]) > 0
	}
	return true
}

// step executes s on rank r.
func (il *Interleaver) step(r int, s schedule.Step) error {
	switch s.Op {
	case schedule.Send:
		il.send(r, s)
	case schedule.Recv, schedule.RecvReduce, schedule.RecvLoad, schedule.RecvFold:
		return il.receive(r, s)
	case schedule.Load, schedule.Fold:
		for c := s.Lo; c < s.Hi; c++ {
			il.consume(r, s.Op, c, il.held[r][c])
		}
	case schedule.Store:
		copy(il.held[r][s.Lo:s.Hi], il.acc[r][s.Lo:s.Hi])
		clear(il.acc[r][s.Lo:s.Hi])
	case schedule.Finish:
		for c := s.Lo; c < s.Hi; c++ {
			il.held[r][c] = "[" + il.held[r][c] + "]"
		}
	}
	return nil
}

func (il *Interleaver) send(r int, s schedule.Step) {
	values := slices.Clone(il.held[r][s.Lo:s.Hi])
	if il.Sent != nil {
		for _, v := range values {
			il.Sent(v)
		}
	}
	rt := route{r, s.Peer}
	il.inFlight[rt] = append(il.inFlight[rt], values)
}

func (il *Interleaver) receive(r int, s schedule.Step) error {
	rt := route{s.Peer, r}
	values := il.inFlight[rt][0]
	il.inFlight[rt] = il.inFlight[rt][1:]
	if len(values) != s.Hi-s.Lo {
		return errors.New("message length mismatch")
	}

	for i, v := range values {
		il.consume(r, s.Op, s.Lo+i, v)
	}
	return nil
}

// consume applies op to chunk c of rank r, with a value that the rank has received or read.
func (il *Interleaver) consume(r int, op schedule.Op, c int, in string) {
	switch op {
	case schedule.Recv:
		il.held[r][c] = in
	case schedule.RecvReduce:
		il.held[r][c] = "(" + in + il.held[r][c] + ")"
	case schedule.Load, schedule.RecvLoad:
		il.acc[r][c] = in
	case schedule.Fold, schedule.RecvFold:
		il.acc[r][c] = "(" + il.acc[r][c] + in + ")"
	}
}

// checkResult verifies the final buffers and formats them as a string.
func (il *Interleaver) checkResult() (string, error) {
	for r := range il.plan.Ranks {
		for c, v := range il.held[r] {
			if !il.plan.InResult(r, c) {
				il.held[r][c] = "" // scratch space
				continue
			}
			if !il.correct(r, c) {
				return "", fmt.Errorf("rank %d ends with %q in chunk %d", r, v, c)
			}
		}
	}
	return fmt.Sprint(il.held), nil
}

// correct reports whether chunk c of rank r's result has the value that the collective requires.
func (il *Interleaver) correct(r, c int) bool {
	p := &il.plan
	v := il.held[r][c]
	if !p.Collective.Reduces() {
		layout := schedule.Layout{Collective: p.Collective, Ranks: p.Ranks, Root: p.Root, Division: p.Division}
		return v == Letter(layout.Origin(c))
	}
	if p.Collective.ReplicatesReduction() && v != il.held[0][c] {
		return false // all ranks must reduce in the same order
	}

	inputs := p.Collective.NumInputs(r, p.Ranks)
	includesNextRank := strings.Contains(v, Letter(inputs)) // as a wrong Scan would
	return Finished(v, inputs) && !includesNextRank
}

// Letter returns the value that stands for the input of rank. The letters ascend with the rank.
func Letter(rank int) string {
	// The characters that follow Z include the brackets that mark a finished value, so continue with lowercase letters.
	const capitals = 26
	if rank >= capitals {
		return string(rune('a' + rank - capitals))
	}
	return string(rune('A' + rank))
}

// Complete reports whether v is unfinished and contains the inputs 0 to ranks-1 once each.
func Complete(v string, ranks int) bool {
	for r := range ranks {
		if strings.Count(v, Letter(r)) != 1 {
			return false
		}
	}
	return !strings.Contains(v, "[")
}

// Finished reports whether v is a [Complete] value that has been finished once.
func Finished(v string, ranks int) bool {
	inner, opened := strings.CutPrefix(v, "[")
	inner, closed := strings.CutSuffix(inner, "]")
	return opened && closed && Complete(inner, ranks)
}
