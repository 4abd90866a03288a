package wrap_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/report/wrap"
)

func TestLine(t *testing.T) {
	for line, want := range map[string]string{
		"":                 "",
		"12 µs ok":         "12 µs ok",
		"one two six ten":  "one two\n> six\n> ten",
		"a longerthanline": "a\n> longerthanline",
		"  a  b     c":     "  a  b\n> c",
	} {
		assert.Equal(t, want, wrap.Line(line, "> ", 8))
		assert.Equal(t, line, wrap.Line(line, "> ", 0))
	}
}

func TestWords(t *testing.T) {
	assert.Equal(t, "for\n rank 3", wrap.Words([]string{"for", "rank 3"}, " ", 8))
	assert.Empty(t, wrap.Words(nil, " ", 8))
}
