package plural

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestCount(t *testing.T) {
	for n, want := range []string{"0 ranks", "1 rank", "2 ranks"} {
		assert.Equal(t, want, Count(n, "rank"))
	}
}
