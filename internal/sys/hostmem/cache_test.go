package hostmem

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestLastLevelCacheSize(t *testing.T) {
	n := LastLevelCacheSize()
	assert.True(t, n >= 64<<10 && n < 1<<36, "implausible last-level cache size: %d bytes", n)
}
