package gpuflag

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]Selection{
		"cpu":    {},
		"cuda":   {Enabled: true, Index: ByLocalRank},
		"cuda:0": {Enabled: true, Index: 0},
		"cuda:3": {Enabled: true, Index: 3},
	} {
		got, err := Parse(text)
		assert.NoError(t, err, text)
		assert.Equal(t, want, got, text)
	}

	for _, text := range []string{"", "3", "gpu", "cpu:0", "cuda:", "cuda:-1", "cuda:x"} {
		_, err := Parse(text)
		assert.EqualError(t, err, "want cpu, cuda or cuda:N", text)
	}
}
