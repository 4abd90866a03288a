package verify_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

// reference is a slow interpreter for plans like plantest.BasicPlans, which shares no code with
// Check. Its values are strings, as in plantest.Interleaver. Unlike that, it runs a rank's steps out
// of order wherever a plan allows it, and its sends are synchronous.
type reference struct {
	schedule.Plan
	done    [][]bool   // by rank and step
	buffers [][]string // by rank and chunk
}

// A stepID identifies step i of a rank.
type stepID struct{ rank, i int }

// isBasic reports whether the reference interpreter knows op.
func isBasic(op schedule.Op) bool {
	return op == schedule.Send || isReceive(op) || op == schedule.Finish
}

func isReceive(op schedule.Op) bool { return op == schedule.Recv || op == schedule.RecvReduce }

// interpret runs p in a random valid order. It returns the final buffers, or an error if p is
// incorrect.
func interpret(p schedule.Plan, rng *rand.Rand) ([][]string, error) {
	ref := reference{Plan: p}
	if err := ref.start(); err != nil {
		return nil, err
	}

	for !ref.ended() {
		ready := ref.ready()
		if len(ready) == 0 {
			return nil, errors.New("deadlock")
		}
		if err := ref.perform(ready[rng.IntN(len(ready))]); err != nil {
			return nil, err
		}
	}
	return ref.buffers, ref.checkResult()
}

// start initializes the buffers and rejects malformed steps.
func (ref *reference) start() error {
	if len(ref.Steps) != ref.Ranks || ref.Ranks < 1 || ref.Chunks < 1 {
		return errors.New("invalid plan size")
	}

	for r, steps := range ref.Steps {
		for _, s := range steps {
			if !ref.wellFormed(r, s) {
				return errors.New("malformed step")
			}
		}
		ref.done = append(ref.done, make([]bool, len(steps)))

		buffer := make([]string, ref.Chunks)
		for c := range buffer {
			if ref.Collective != schedule.AllGather || r == c {
				buffer[c] = plantest.Letter(r)
			}
		}
		ref.buffers = append(ref.buffers, buffer)
	}
	return nil
}

// wellFormed reports whether s is a valid step of rank r.
func (ref *reference) wellFormed(r int, s schedule.Step) bool {
	needsOperator := s.Op == schedule.RecvReduce || s.Op == schedule.Finish
	if needsOperator && ref.Collective == schedule.AllGather {
		return false
	}

	validRange := 0 <= s.Lo && s.Lo < s.Hi && s.Hi <= ref.Chunks
	validPeer := 0 <= s.Peer && s.Peer < ref.Ranks && s.Peer != r
	if s.Op == schedule.Finish {
		validPeer = s.Peer == -1
	}
	return isBasic(s.Op) && validRange && validPeer
}

// ended reports whether all steps are done.
func (ref *reference) ended() bool {
	for _, done := range ref.done {
		if slices.Contains(done, false) {
			return false
		}
	}
	return true
}

// ready lists the sends and finishes that can be performed. A receive is performed with its send.
func (ref *reference) ready() []stepID {
	var ready []stepID
	for r, steps := range ref.Steps {
		for i, s := range steps {
			if ref.done[r][i] || ref.blocked(r, i) {
				continue
			}
			if s.Op == schedule.Finish || (s.Op == schedule.Send && ref.canReceive(s.Peer, r)) {
				ready = append(ready, stepID{r, i})
			}
		}
	}
	return ready
}

// blocked reports whether step i of rank r must wait for an earlier step.
func (ref *reference) blocked(r, i int) bool {
	for j, earlier := range ref.Steps[r][:i] {
		if !ref.done[r][j] && mustFollow(ref.Steps[r][i], earlier) {
			return true
		}
	}
	return false
}

// mustFollow reports whether s must wait for an earlier step of its rank: either they conflict on a
// chunk, or they are messages with the same peer and direction.
func mustFollow(s, earlier schedule.Step) bool {
	bothSend := s.Op == schedule.Send && earlier.Op == schedule.Send
	bothReceive := isReceive(s.Op) && isReceive(earlier.Op)
	overlap := earlier.Lo < s.Hi && s.Lo < earlier.Hi

	conflict := overlap && !bothSend // only a send leaves its chunks unchanged
	sameRoute := s.Peer == earlier.Peer && (bothSend || bothReceive)
	return conflict || sameRoute
}

// canReceive reports whether rank is ready for its next message from peer.
func (ref *reference) canReceive(rank, peer int) bool {
	j := ref.nextReceive(rank, peer)
	return j >= 0 && !ref.blocked(rank, j)
}

// nextReceive returns the index of rank's first pending receive from peer, or -1.
func (ref *reference) nextReceive(rank, peer int) int {
	for j, s := range ref.Steps[rank] {
		if !ref.done[rank][j] && isReceive(s.Op) && s.Peer == peer {
			return j
		}
	}
	return -1
}

// perform executes a Finish, or a Send together with its receive.
func (ref *reference) perform(id stepID) error {
	ref.done[id.rank][id.i] = true
	s := ref.Steps[id.rank][id.i]
	if s.Op == schedule.Finish {
		return ref.finish(id.rank, s)
	}
	return ref.deliver(id.rank, s)
}

func (ref *reference) finish(r int, s schedule.Step) error {
	for c := s.Lo; c < s.Hi; c++ {
		if !plantest.Complete(ref.buffers[r][c], ref.Ranks) {
			return errors.New("finished too early or twice")
		}
		ref.buffers[r][c] = "[" + ref.buffers[r][c] + "]"
	}
	return nil
}

// deliver executes a send of rank from, and the peer's next receive from that rank.
func (ref *reference) deliver(from int, send schedule.Step) error {
	to := send.Peer
	j := ref.nextReceive(to, from)
	ref.done[to][j] = true
	recv := ref.Steps[to][j]
	if send.Lo != recv.Lo || send.Hi != recv.Hi {
		return errors.New("chunks differ")
	}

	for c := send.Lo; c < send.Hi; c++ {
		incoming, local := ref.buffers[from][c], ref.buffers[to][c]
		switch {
		case incoming == "":
			return errors.New("sent nothing")
		case recv.Op == schedule.Recv:
			ref.buffers[to][c] = incoming
		case strings.Contains(incoming+local, "["):
			return errors.New("reduced after the finish")
		default:
			ref.buffers[to][c] = "(" + incoming + local + ")"
		}
	}
	return nil
}

// checkResult checks the final buffers.
func (ref *reference) checkResult() error {
	for r := range ref.Ranks {
		for c, v := range ref.buffers[r] {
			ok := true
			switch ref.Collective {
			case schedule.AllReduce:
				ok = plantest.Finished(v, ref.Ranks) && v == ref.buffers[0][c]
			case schedule.ReduceScatter:
				ok = r != c || plantest.Finished(v, ref.Ranks)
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

// inOrder reports whether p's reductions hold the letters in alphabetical order.
func inOrder(p schedule.Plan, buffers [][]string) bool {
	if p.Collective == schedule.AllGather {
		return true
	}
	for r := range buffers {
		for c, v := range buffers[r] {
			isScratch := p.Collective == schedule.ReduceScatter && r != c
			if !isScratch && !lettersAscend(v) {
				return false
			}
		}
	}
	return true
}

// lettersAscend reports whether the inputs in the value v are in strictly ascending order.
func lettersAscend(v string) bool {
	var previous rune
	for _, letter := range v {
		if strings.ContainsRune("()[]", letter) {
			continue
		}
		if letter <= previous {
			return false
		}
		previous = letter
	}
	return true
}
