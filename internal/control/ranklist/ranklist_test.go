package ranklist

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestFormat(t *testing.T) {
	for want, ranks := range map[string][]int{
		"":                     nil,
		"3":                    {3},
		"3, 4":                 {3, 4},
		"3-5, 7":               {3, 4, 5, 7},
		"0, 2, 4-6":            {0, 2, 4, 5, 6},
		"0, 2, 4-6 and 2 more": {0, 2, 4, 5, 6, 8, 9},
	} {
		assert.Equal(t, want, Format(ranks, 3))
	}
}

func TestPhrase(t *testing.T) {
	assert.Equal(t, "rank 2", Phrase([]int{2}))
	assert.Equal(t, "ranks 0-2, 7", Phrase([]int{0, 1, 2, 7}))
}
