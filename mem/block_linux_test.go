package mem_test

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

// TestAllocExceedsAvailable checks that an oversized allocation returns an error that names the
// limit instead of triggering the OOM killer.
func TestAllocExceedsAvailable(t *testing.T) {
	const petabyte = 1 << 50
	if _, err := os.Stat("/proc/meminfo"); err != nil {
		testenv.Missing(t, "procfs", "available memory is unknown on this host")
	}

	b, err := mem.Alloc(petabyte)
	if err == nil {
		b.Close()
	}
	assert.ErrorIs(t, err, syscall.ENOMEM)
	assert.ErrorContains(t, err, "left of")
}
