package plantest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// An Interleaver interprets all operations, independently of Check. Each rank runs in program
// order, ranks are interleaved randomly, and sends never block. Values are strings, as in
// reference.
type Interleaver struct {
	schedule.Plan
	next     []int                 // by rank: index of the next step
	held     [][]string            // by rank and chunk
	acc      [][]string            // accumulators, by rank and chunk
	inFlight map[[2]int][][]string // messages in flight
	signals  []int                 // by rank: number published
	Sent     func(value string)    // if non-nil, called for each value sent
}

var ErrStuck = errors.New("deadlock")

func NewInterleaver(p schedule.Plan) *Interleaver {
	il := &Interleaver{Plan: p, next: make([]int, p.Ranks), inFlight: map[[2]int][][]string{}, signals: make([]int, p.Ranks)}
	l := layoutOf(&p)
	for r := range p.Ranks {
		il.held = append(il.held, make([]string, p.Chunks))
		il.acc = append(il.acc, make([]string, p.Chunks))
		for c := range p.Chunks {
			if _, has := l.Source(r, c); !has {
				continue
			}
			il.held[r][c] = Letter(r)
		}
	}
	return il
}

// Run executes the plan and returns the results of all ranks.
func (il *Interleaver) Run(rng *rand.Rand) (string, error) {
	for {
		var runnable []int
		ended := true
		for r := range il.Ranks {
			if il.next[r] < len(il.Steps[r]) {
				ended = false
				if il.runnable(r) {
					runnable = append(runnable, r)
				}
			}
		}
		switch {
		case ended:
			return il.checkResult()
		case len(runnable) == 0:
			return "", ErrStuck
		}
		r := runnable[rng.IntN(len(runnable))]
		if err := il.step(r, il.Steps[r][il.next[r]]); err != nil {
			return "", fmt.Errorf("rank %d %v: %w", r, il.Steps[r][il.next[r]], err)
		}
		il.next[r]++
	}
}

func (il *Interleaver) runnable(r int) bool {
	s := il.Steps[r][il.next[r]]
	switch s.Op {
	case schedule.Recv, schedule.RecvReduce, schedule.RecvLoad, schedule.RecvFold:
		return len(il.inFlight[[2]int{s.Peer, r}]) > 0
	case schedule.Await:
		return il.signals[s.Peer] > s.Lo
	}
	return true
}

func (il *Interleaver) step(r int, s schedule.Step) error {
	switch s.Op {
	case schedule.Signal:
		il.signals[r]++
		return nil
	case schedule.Await:
		return nil
	case schedule.Send:
		for _, v := range il.held[r][s.Lo:s.Hi] {
			if il.Sent != nil {
				il.Sent(v)
			}
		}
		link := [2]int{r, s.Peer}
		il.inFlight[link] = append(il.inFlight[link], append([]string(nil), il.held[r][s.Lo:s.Hi]...))
		return nil
	}
	var received []string
	if s.Op == schedule.Recv || s.Op == schedule.RecvReduce || s.Op == schedule.RecvLoad || s.Op == schedule.RecvFold {
		link := [2]int{s.Peer, r}
		received, il.inFlight[link] = il.inFlight[link][0], il.inFlight[link][1:]
		if len(received) != s.Hi-s.Lo {
			return errors.New("message length mismatch")
		}
	}
	for c := s.Lo; c < s.Hi; c++ {
		own, acc := &il.held[r][c], &il.acc[r][c]
		in := ""
		if received != nil {
			in = received[c-s.Lo]
		} else if s.Op == schedule.Load || s.Op == schedule.Fold || s.Op == schedule.Copy {
			in = il.held[s.Peer][c]
		}
		switch s.Op {
		case schedule.Recv, schedule.Copy:
			*own = in
		case schedule.RecvReduce:
			*own = "(" + in + *own + ")"
		case schedule.Load, schedule.RecvLoad:
			*acc = in
		case schedule.Fold, schedule.RecvFold:
			*acc = "(" + *acc + in + ")"
		case schedule.Store:
			*own, *acc = *acc, ""
		case schedule.Finish:
			*own = "[" + *own + "]"
		case schedule.Put:
			il.held[s.Peer][c] = *own
		}
	}
	return nil
}

// checkResult verifies the final buffers and formats them as a string.
func (il *Interleaver) checkResult() (string, error) {
	l := layoutOf(&il.Plan)
	for r := range il.Ranks {
		for c, v := range il.held[r] {
			_, ends := l.Result(r, c)
			switch {
			case !ends:
				il.held[r][c] = "" // scratch space
				continue
			case il.Collective.Reduces() && reduced(v, il.Collective.NumInputs(r, il.Ranks)) &&
				(il.Collective != schedule.AllReduce || v == il.held[0][c]):
			case !il.Collective.Reduces() && v == Letter(l.Origin(c)):
			default:
				return "", fmt.Errorf("rank %d ends with %q in chunk %d", r, v, c)
			}
		}
	}
	return fmt.Sprint(il.held), nil
}

// layout returns a layout that describes only chunk ownership.
func layoutOf(p *schedule.Plan) schedule.Layout {
	return schedule.Layout{Collective: p.Collective, Ranks: p.Ranks, Root: p.Root, Chunks: p.Chunks}
}

// reduced reports whether v is finished and contains the inputs 0 to ranks-1.
func reduced(v string, ranks int) bool {
	return len(v) > 2 && v[0] == '[' && Complete(v[1:len(v)-1], ranks) && !strings.Contains(v, Letter(ranks))
}

// Letter returns the value that stands for the input of rank.
func Letter(rank int) string { return string(rune('A' + rank)) }

// Complete reports whether v is unfinished and contains every input once.
func Complete(v string, ranks int) bool {
	for r := range ranks {
		if strings.Count(v, Letter(r)) != 1 {
			return false
		}
	}
	return !strings.Contains(v, "[")
}
