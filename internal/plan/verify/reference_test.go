package verify_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

// reference is a slow plan interpreter that shares no code with Check. Its values are strings: the
// input of rank r is the rth letter, a reduction is "(" + incoming + local + ")", and a finished
// value is enclosed in square brackets.
type reference struct {
	schedule.Plan
	done    [][]bool
	buffers [][]string
}

// interpret runs p in a random valid order. It returns the final buffers, or an error if p is
// incorrect.
func interpret(p schedule.Plan, rng *rand.Rand) ([][]string, error) {
	ref := reference{Plan: p}
	if err := ref.start(); err != nil {
		return nil, err
	}
	for left := ref.count(); left > 0; {
		ready := ref.ready()
		if len(ready) == 0 {
			return nil, errors.New("deadlock")
		}
		pick := ready[rng.IntN(len(ready))]
		if err := ref.perform(pick[0], pick[1]); err != nil {
			return nil, err
		}
		left = ref.count()
	}
	return ref.buffers, ref.verify()
}

// start initializes the buffers and rejects malformed steps.
func (ref *reference) start() error {
	if len(ref.Steps) != ref.Ranks || ref.Ranks < 1 || ref.Chunks < 1 {
		return errors.New("invalid plan size")
	}
	for r, steps := range ref.Steps {
		ref.done = append(ref.done, make([]bool, len(steps)))
		ref.buffers = append(ref.buffers, make([]string, ref.Chunks))
		for c := range ref.Chunks {
			if ref.Collective != schedule.AllGather || r == c {
				ref.buffers[r][c] = plantest.Letter(r)
			}
		}
		for _, s := range steps {
			reduces := s.Op == schedule.RecvReduce || s.Op == schedule.Finish
			badPeer := s.Peer < 0 || s.Peer >= ref.Ranks || s.Peer == r
			if s.Op == schedule.Finish {
				badPeer = s.Peer != -1
			}
			if s.Op < schedule.Send || s.Op > schedule.Finish || badPeer || s.Lo < 0 || s.Lo >= s.Hi ||
				s.Hi > ref.Chunks || reduces && ref.Collective == schedule.AllGather {
				return errors.New("malformed step")
			}
		}
	}
	return nil
}

// count returns the number of remaining steps.
func (ref *reference) count() (left int) {
	for _, done := range ref.done {
		for _, d := range done {
			if !d {
				left++
			}
		}
	}
	return left
}

// ready lists the sends and finishes that can be performed, as rank and index.
func (ref *reference) ready() (list [][2]int) {
	for r, steps := range ref.Steps {
		for i, s := range steps {
			if ref.done[r][i] || ref.blocked(r, i) {
				continue
			}
			if s.Op == schedule.Finish {
				list = append(list, [2]int{r, i})
			} else if s.Op == schedule.Send {
				if j := ref.receive(s.Peer, r); j >= 0 && !ref.blocked(s.Peer, j) {
					list = append(list, [2]int{r, i})
				}
			}
		}
	}
	return list
}

// blocked reports whether step i of rank r must wait for an earlier step.
func (ref *reference) blocked(r, i int) bool {
	s := ref.Steps[r][i]
	for j, e := range ref.Steps[r][:i] {
		overlap := e.Lo < s.Hi && s.Lo < e.Hi && (e.Op != schedule.Send || s.Op != schedule.Send)
		sameRoute := s.Op != schedule.Finish && e.Peer == s.Peer && (e.Op == schedule.Send) == (s.Op == schedule.Send)
		if !ref.done[r][j] && (overlap || sameRoute) {
			return true
		}
	}
	return false
}

// receive returns the index of rank's first pending receive from peer, or -1.
func (ref *reference) receive(rank, peer int) int {
	for j, s := range ref.Steps[rank] {
		if !ref.done[rank][j] && (s.Op == schedule.Recv || s.Op == schedule.RecvReduce) && s.Peer == peer {
			return j
		}
	}
	return -1
}

// perform executes a Finish, or a Send together with its receive.
func (ref *reference) perform(r, i int) error {
	s := ref.Steps[r][i]
	if s.Op == schedule.Finish {
		ref.done[r][i] = true
		for c := s.Lo; c < s.Hi; c++ {
			if !plantest.Complete(ref.buffers[r][c], ref.Ranks) {
				return errors.New("finished too early or twice")
			}
			ref.buffers[r][c] = "[" + ref.buffers[r][c] + "]"
		}
		return nil
	}
	j := ref.receive(s.Peer, r)
	d := ref.Steps[s.Peer][j]
	if s.Lo != d.Lo || s.Hi != d.Hi {
		return errors.New("chunks differ")
	}
	ref.done[r][i], ref.done[s.Peer][j] = true, true
	for c := s.Lo; c < s.Hi; c++ {
		in, to := ref.buffers[r][c], &ref.buffers[s.Peer][c]
		switch {
		case in == "":
			return errors.New("sent nothing")
		case d.Op == schedule.Recv:
			*to = in
		case strings.Contains(in+*to, "["):
			return errors.New("reduced after the finish")
		default:
			*to = "(" + in + *to + ")"
		}
	}
	return nil
}

// verify checks the final buffers.
func (ref *reference) verify() error {
	for r := range ref.Ranks {
		for c, v := range ref.buffers[r] {
			inner, ended := strings.CutSuffix(strings.TrimPrefix(v, "["), "]")
			reduced := ended && plantest.Complete(inner, ref.Ranks)
			ok := true
			switch ref.Collective {
			case schedule.AllReduce:
				ok = reduced && v == ref.buffers[0][c]
			case schedule.ReduceScatter:
				ok = reduced || r != c
			case schedule.AllGather:
				ok = v == plantest.Letter(c)
			}
			if !ok {
				return fmt.Errorf("rank %d ends with %q in chunk %d", r, v, c)
			}
		}
	}
	return nil
}

// inOrder reports whether p's results hold the letters in alphabetical order.
func inOrder(p schedule.Plan, buffers [][]string) bool {
	for r := range buffers {
		for c, v := range buffers[r] {
			if p.Collective == schedule.AllGather || p.Collective == schedule.ReduceScatter && r != c {
				continue
			}
			last := 'A' - 1
			for _, l := range strings.Trim(v, "[]") {
				if l == '(' || l == ')' {
					continue
				}
				if l <= last {
					return false
				}
				last = l
			}
		}
	}
	return true
}
