package intranode

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

// This file model-checks the control segment protocol. Each rank is a program of writes, waits and
// reads on shared words that hold operation or window numbers. Every read must see exactly the
// expected number. Go's atomics are sequentially consistent and order the plain accesses around
// them, so checking all interleavings is sufficient.

type instruction struct {
	kind  byte // 'w'rite, 'a'wait at least, 'r'ead exactly
	word  int
	value int8
}

// An explorer visits every reachable state of a set of concurrent programs.
type explorer struct {
	programs [][]instruction
	words    int
	seen     map[string]bool
	fault    string
}

// run describes a bad read or deadlock in some interleaving, or returns "" if there is none.
func (e *explorer) run() string {
	e.seen = map[string]bool{}
	e.visit(make([]int8, len(e.programs)+e.words))
	return e.fault
}

// visit explores the states reachable from s, which holds the program counters and then the words.
func (e *explorer) visit(s []int8) {
	if e.fault != "" || e.seen[string(bytesOf(s))] {
		return
	}
	e.seen[string(bytesOf(s))] = true
	n := len(e.programs)
	moved, ended := false, 0
	for i, p := range e.programs {
		at := int(s[i])
		if at == len(p) {
			ended++
			continue
		}
		in := p[at]
		word := s[n+in.word]
		switch {
		case in.kind == 'a' && word < in.value:
			continue
		case in.kind == 'r' && word != in.value:
			e.fault = fmt.Sprintf("rank %d reads %d in word %d, want %d", i, word, in.word, in.value)
			return
		}
		next := append([]int8(nil), s...)
		next[i]++
		if in.kind == 'w' {
			next[n+in.word] = in.value
		}
		moved = true
		e.visit(next)
	}
	if !moved && ended < n && e.fault == "" {
		e.fault = fmt.Sprintf("deadlock at %v", s[:n])
	}
}

func bytesOf(s []int8) []byte {
	b := make([]byte, len(s))
	for i, v := range s {
		b[i] = byte(v)
	}
	return b
}

// headers models the eager protocol with the given number of alternating buffers. In each operation
// every rank writes its payload and header and reads those of all peers.
func headers(ranks, operations, parities int) *explorer {
	e := &explorer{words: 2 * ranks * parities}
	payload := func(r, op int) int { return 2 * (r*parities + op%parities) }
	for r := range ranks {
		var p []instruction
		for op := 1; op <= operations; op++ {
			p = append(p, instruction{'w', payload(r, op), int8(op)}, instruction{'w', payload(r, op) + 1, int8(op)})
			for q := range ranks {
				if q != r {
					p = append(p, instruction{'a', payload(q, op) + 1, int8(op)}, instruction{'r', payload(q, op), int8(op)})
				}
			}
		}
		e.programs = append(e.programs, p)
	}
	return e
}

// broadcasts models a sequence of eager Broadcasts. A root of -1 stands for an operation that reads
// all headers. With waitForReaders, a rank waits for all headers of a Broadcast before it starts
// the next operation.
func broadcasts(ranks int, roots []int, waitForReaders bool) *explorer {
	e := &explorer{words: 4 * ranks}
	payload := func(r, op int) int { return 2 * (2*r + op%2) }
	for r := range ranks {
		var p []instruction
		for i, root := range roots {
			op := i + 1
			if waitForReaders && i > 0 && roots[i-1] >= 0 {
				for q := range ranks {
					p = append(p, instruction{'a', payload(q, i) + 1, int8(i)})
				}
			}
			p = append(p, instruction{'w', payload(r, op), int8(op)}, instruction{'w', payload(r, op) + 1, int8(op)})
			for q := range ranks {
				if q != r && (root < 0 || q == root) {
					p = append(p, instruction{'a', payload(q, op) + 1, int8(op)}, instruction{'r', payload(q, op), int8(op)})
				}
			}
		}
		e.programs = append(e.programs, p)
	}
	return e
}

// blocks models runWindows with the given signals per window and count staging blocks. Each rank
// fills its block one window ahead.
func blocks(ranks, windows, signalsPerWindow, count int) *explorer {
	e := &explorer{words: ranks * (count + 1)}
	stage := func(r int) int { return r * (count + 1) }
	block := func(r, w int) int { return stage(r) + 1 + w%count }
	value := func(w, k int) int8 { return int8(w*signalsPerWindow + k + 1) }
	for r := range ranks {
		others := func(do func(q int)) {
			for q := range ranks {
				if q != r {
					do(q)
				}
			}
		}
		p := []instruction{{'w', block(r, 0), 0}, {'w', stage(r), value(0, 0)}}
		for w := range windows {
			for s := 1; s <= signalsPerWindow; s++ {
				if s == signalsPerWindow && w+1 < windows {
					others(func(q int) { p = append(p, instruction{'a', stage(q), value(w, 0)}) })
					p = append(p, instruction{'w', block(r, w+1), int8(w + 1)}, instruction{'w', stage(r), value(w+1, 0)})
				}
				others(func(q int) {
					p = append(p, instruction{'a', stage(q), value(w, s-1)}, instruction{'r', block(q, w), int8(w)})
				})
				if s < signalsPerWindow {
					p = append(p, instruction{'w', stage(r), value(w, s)})
				}
			}
		}
		e.programs = append(e.programs, p)
	}
	return e
}

// TestProtocol checks that no interleaving has a bad read or deadlock. Deliberately broken variants
// confirm that the model detects errors.
func TestProtocol(t *testing.T) {
	for name, c := range map[string]struct {
		e     *explorer
		valid bool
	}{
		"headers, 2 ranks":           {headers(2, 6, 2), true},
		"headers, 3 ranks":           {headers(3, 4, 2), true},
		"headers, single buffer":     {headers(2, 3, 1), false},
		"broadcasts from one rank":   {broadcasts(3, []int{0, 0, 0, 0, 0}, true), true},
		"broadcasts from all":        {broadcasts(3, []int{0, 1, 2, -1, 1, -1}, true), true},
		"broadcasts without waiting": {broadcasts(2, []int{0, 0, 0}, false), false},
		"blocks, 2 ranks, 1 signal":  {blocks(2, 8, 1, blockCount), true},
		"blocks, 2 ranks, 2 signals": {blocks(2, 7, 2, blockCount), true},
		"blocks, 3 ranks, 1 signal":  {blocks(3, 5, 1, blockCount), true},
		"blocks, 3 ranks, 2 signals": {blocks(3, 4, 2, blockCount), true},
		"too few blocks":             {blocks(2, 6, 1, 2), false},
	} {
		fault := c.e.run()
		assert.Equal(t, c.valid, fault == "", "%s: %q after %d states", name, fault, len(c.e.seen))
		t.Logf("%s: %d states", name, len(c.e.seen))
	}
}
