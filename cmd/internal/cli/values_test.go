package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestDuration(t *testing.T) {
	// A Duration holds about ±9223372036.85 seconds.
	for text, want := range map[string]time.Duration{
		"30":          30 * time.Second,
		"500ms":       500 * time.Millisecond,
		"9223372036":  9223372036 * time.Second,
		"-9223372036": -9223372036 * time.Second,
	} {
		got, err := Duration(text)
		assert.NoError(t, err, text)
		assert.Equal(t, want, got, text)
	}

	const minInt64 = "-9223372036854775808" // its own negation
	for _, text := range []string{"", "1.5", "9223372037", "-9223372037", minInt64} {
		_, err := Duration(text)
		assert.ErrorContains(t, err, "want a duration", text)
	}
}
