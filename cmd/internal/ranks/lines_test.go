package ranks

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// printed writes pieces to a LineWriter and returns its output and last lines.
func printed(to Destination, pieces ...string) (string, []string) {
	var p Printer
	var out bytes.Buffer
	to.To = &out
	l, _ := p.Rank(to, Destination{})
	for _, piece := range pieces {
		_, _ = l.Write([]byte(piece))
	}

	l.Flush()
	l.Flush()     // must not print the last line again
	_ = p.Flush() // a bytes.Buffer does not fail
	return out.String(), l.Last()
}

func TestLines(t *testing.T) {
	for _, c := range []struct{ label, want string }{
		{"[1] ", "[1] one\n[1] two\n[1] \n[1] three\n"},
		{"", "one\ntwo\n\nthree"},
	} {
		got, last := printed(Destination{Label: c.label}, "one\ntw", "o", "\n\nthr", "ee")
		assert.Equal(t, c.want, got)
		assert.Equal(t, []string{"one", "two", "three"}, last)
	}
}

// TestProgressBar checks that a terminal gets a quickly redrawn line only in its first and final state.
func TestProgressBar(t *testing.T) {
	got, _ := printed(Destination{Label: "> ", IsTerminal: true}, "\r10%", "\r20%", "\r30%", "\r100%\r\n", "done\r", "\n")
	assert.Equal(t, "> 10%\n> 100%\n> done\n", got)

	got, _ = printed(Destination{IsTerminal: true}, "\r10%", "\r20%\n")
	assert.Equal(t, "\r10%\r20%\n", got)
}

// TestWholeLines checks that a file gets the lines of two ranks intact, however their writes are split and mixed.
func TestWholeLines(t *testing.T) {
	rnd := testenv.Rand(t)
	lines := []string{"label \"yes\r\", unknown\n", "\r10%\r20%\r\n", "\r\n", strings.Repeat("long\r", 100_000) + "\n"}

	for _, label := range []string{"", "> "} {
		var p Printer
		var out bytes.Buffer
		var writers [2]*LineWriter
		var pending [2]string
		var want []string
		for rank := range writers {
			writers[rank], _ = p.Rank(Destination{To: &out, Label: label}, Destination{})
			for _, line := range lines {
				pending[rank] += line
				want = append(want, label+line)
			}
		}

		for pending != [2]string{} {
			rank := rnd.IntN(2)
			n := min(1+rnd.IntN(20), len(pending[rank]))
			_, _ = writers[rank].Write([]byte(pending[rank][:n]))
			pending[rank] = pending[rank][n:]
		}

		assert.NoError(t, p.Flush())
		slices.Sort(want)
		assert.True(t, slices.Equal(want, slices.Sorted(strings.Lines(out.String()))), "label %q", label)
	}
}

// TestLongLine checks that an unterminated line uses bounded memory.
func TestLongLine(t *testing.T) {
	var p Printer
	var out bytes.Buffer
	l, _ := p.Rank(Destination{To: &out, Label: "> "}, Destination{})

	piece := bytes.Repeat([]byte{0xff}, maxLineLen*2/5) // every third piece exceeds maxLineLen
	for range 4 {
		_, _ = l.Write(piece)
		assert.Less(t, len(l.partial), maxLineLen)
	}

	l.Flush()
	assert.NoError(t, p.Flush())
	assert.Equal(t, 4*len(piece), strings.Count(out.String(), "\xff"))
	assert.LessOrEqual(t, len(l.tail.text), tailBytes)

	for line := range strings.Lines(out.String()) {
		assert.True(t, strings.HasPrefix(line, "> "))
	}
}

// TestReadTargets checks that malformed and truncated lines are ignored.
func TestReadTargets(t *testing.T) {
	// Group 12 is removed again, 1 and x are invalid, and the line of 67 has no end.
	groups, _ := readTargets(strings.NewReader("+12\n+345\n\n-12\n+1\n+x\n+67"))
	assert.Equal(t, map[int]bool{345: true}, groups)

	_, marks := readTargets(strings.NewReader("+_RINGO_START=A\n+_RINGO_START=B\n+12\n-_RINGO_START=A\n+x\n+_RINGO_START=C"))
	assert.Equal(t, map[string]bool{"_RINGO_START=B": true}, marks)
}
