package schedule

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
)

// An interleaver interprets all operations, independently of Check. Each rank runs in program
// order, ranks are interleaved randomly, and sends never block. Values are strings, as in
// reference.
type interleaver struct {
	Plan
	next    []int                 // by rank: index of the next step
	held    [][]string            // by rank and chunk
	acc     [][]string            // accumulators, by rank and chunk
	wires   map[[2]int][][]string // messages in flight
	signals []int                 // by rank: number published
	sent    func(value string)    // if non-nil, called for each value sent
}

var errStuck = errors.New("deadlock")

func newInterleaver(p Plan) *interleaver {
	w := &interleaver{Plan: p, next: make([]int, p.Ranks), wires: map[[2]int][][]string{}, signals: make([]int, p.Ranks)}
	l := p.layout()
	for r := range p.Ranks {
		w.held = append(w.held, make([]string, p.Chunks))
		w.acc = append(w.acc, make([]string, p.Chunks))
		for c := range p.Chunks {
			if _, has := l.Source(r, c); !has {
				continue
			}
			w.held[r][c] = letter(r)
		}
	}
	return w
}

// run executes the plan and returns the results of all ranks.
func (w *interleaver) run(rng *rand.Rand) (string, error) {
	for {
		var runnable []int
		ended := true
		for r := range w.Ranks {
			if w.next[r] < len(w.Steps[r]) {
				ended = false
				if w.runnable(r) {
					runnable = append(runnable, r)
				}
			}
		}
		switch {
		case ended:
			return w.result()
		case len(runnable) == 0:
			return "", errStuck
		}
		r := runnable[rng.IntN(len(runnable))]
		if err := w.step(r, w.Steps[r][w.next[r]]); err != nil {
			return "", fmt.Errorf("rank %d %v: %w", r, w.Steps[r][w.next[r]], err)
		}
		w.next[r]++
	}
}

func (w *interleaver) runnable(r int) bool {
	s := w.Steps[r][w.next[r]]
	switch s.Op {
	case Recv, RecvReduce, RecvLoad, RecvFold:
		return len(w.wires[[2]int{s.Peer, r}]) > 0
	case Await:
		return w.signals[s.Peer] > s.Lo
	}
	return true
}

func (w *interleaver) step(r int, s Step) error {
	switch s.Op {
	case Signal:
		w.signals[r]++
		return nil
	case Await:
		return nil
	case Send:
		for _, v := range w.held[r][s.Lo:s.Hi] {
			if w.sent != nil {
				w.sent(v)
			}
		}
		link := [2]int{r, s.Peer}
		w.wires[link] = append(w.wires[link], append([]string(nil), w.held[r][s.Lo:s.Hi]...))
		return nil
	}
	var received []string
	if s.Op == Recv || s.Op == RecvReduce || s.Op == RecvLoad || s.Op == RecvFold {
		link := [2]int{s.Peer, r}
		received, w.wires[link] = w.wires[link][0], w.wires[link][1:]
		if len(received) != s.Hi-s.Lo {
			return errors.New("message length mismatch")
		}
	}
	for c := s.Lo; c < s.Hi; c++ {
		own, acc := &w.held[r][c], &w.acc[r][c]
		in := ""
		if received != nil {
			in = received[c-s.Lo]
		} else if s.Op == Load || s.Op == Fold || s.Op == Copy {
			in = w.held[s.Peer][c]
		}
		switch s.Op {
		case Recv, Copy:
			*own = in
		case RecvReduce:
			*own = "(" + in + *own + ")"
		case Load, RecvLoad:
			*acc = in
		case Fold, RecvFold:
			*acc = "(" + *acc + in + ")"
		case Store:
			*own, *acc = *acc, ""
		case Finish:
			*own = "[" + *own + "]"
		case Put:
			w.held[s.Peer][c] = *own
		}
	}
	return nil
}

// result verifies the final buffers and formats them as a string.
func (w *interleaver) result() (string, error) {
	l := w.layout()
	for r := range w.Ranks {
		for c, v := range w.held[r] {
			_, ends := l.Result(r, c)
			switch {
			case !ends:
				w.held[r][c] = "" // scratch space
				continue
			case w.Collective.Reduces() && reduced(v, w.Collective.NumInputs(r, w.Ranks)) &&
				(w.Collective != AllReduce || v == w.held[0][c]):
			case !w.Collective.Reduces() && v == letter(l.Origin(c)):
			default:
				return "", fmt.Errorf("rank %d ends with %q in chunk %d", r, v, c)
			}
		}
	}
	return fmt.Sprint(w.held), nil
}

// layout returns a layout that describes only chunk ownership.
func (p *Plan) layout() Layout {
	return Layout{Collective: p.Collective, Ranks: p.Ranks, Root: p.Root, Chunks: p.Chunks}
}

// reduced reports whether v is finished and contains the inputs 0 to ranks-1.
func reduced(v string, ranks int) bool {
	return len(v) > 2 && v[0] == '[' && complete(v[1:len(v)-1], ranks) && !strings.Contains(v, letter(ranks))
}
