package ranks

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// printed writes pieces to a LineWriter and returns its output and last lines.
func printed(label string, pieces ...string) (string, []string) {
	var p Printer
	var out bytes.Buffer
	l, _ := p.Rank(Destination{&out, label}, Destination{})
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
		got, last := printed(c.label, "one\ntw", "o", "\n\nthr", "ee")
		assert.Equal(t, c.want, got)
		assert.Equal(t, []string{"one", "two", "three"}, last)
	}
}

// TestProgressBar checks that a quickly redrawn line is printed only in its first and final state.
func TestProgressBar(t *testing.T) {
	got, _ := printed("> ", "\r10%", "\r20%", "\r30%", "\r100%\r\n", "done\r", "\n")
	assert.Equal(t, "> 10%\n> 100%\n> done\n", got)

	got, _ = printed("", "\r10%", "\r20%\n")
	assert.Equal(t, "\r10%\r20%\n", got)
}

// TestLongLine checks that an unterminated line uses bounded memory.
func TestLongLine(t *testing.T) {
	var p Printer
	var out bytes.Buffer
	l, _ := p.Rank(Destination{&out, "> "}, Destination{})

	piece := bytes.Repeat([]byte{0xff}, 30<<10) // every third piece exceeds maxLineLen
	for range 100 {
		_, _ = l.Write(piece)
		assert.Less(t, len(l.partial), maxLineLen)
	}

	l.Flush()
	assert.NoError(t, p.Flush())
	assert.Equal(t, 100*len(piece), strings.Count(out.String(), "\xff"))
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
