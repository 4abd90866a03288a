// Package resave tests that a reader gives the same result for a file however an editor or a shell has saved it.
package resave

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// Check passes clean to read, and then random variants of it, which must have the same result. The variants have other
// line ends, a byte order mark, empty lines and spaces at the ends of lines. clean must not have lines that continue
// on the next one, and the result must not depend on line numbers.
func Check[T any](t *testing.T, clean string, read func([]byte) (T, error)) {
	t.Helper()
	const variants = 40

	want, err := read([]byte(clean))
	require.NoError(t, err)

	random := testenv.Rand(t)
	for range variants {
		text := variant(random, clean)
		got, err := read([]byte(text))
		if !assert.NoError(t, err, "%q", text) || !assert.Equal(t, want, got, "%q", text) {
			return
		}
	}
}

func variant(random *rand.Rand, clean string) string {
	sometimes := func(text string, oneIn int) string {
		if random.IntN(oneIn) == 0 {
			return text
		}
		return ""
	}
	end := sometimes("\r", 2) + "\n"
	spaces := sometimes("  ", 2)
	emptyLine := sometimes(spaces+end, 2)

	var b strings.Builder
	b.WriteString(sometimes("\uFEFF", 2))
	for line := range strings.Lines(strings.TrimPrefix(clean, "\uFEFF")) {
		b.WriteString(strings.TrimRight(line, "\r\n") + sometimes(spaces, 2) + end + sometimes(emptyLine, 3))
	}
	return strings.TrimSuffix(b.String(), sometimes(end, 2))
}
