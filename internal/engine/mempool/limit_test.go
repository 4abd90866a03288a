//go:build (linux || darwin) && !race

package mempool_test

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

// lowerMemlock lowers RLIMIT_MEMLOCK to n bytes. It skips the test if the limit is not enforced.
func lowerMemlock(t *testing.T, n uint64) {
	t.Helper()
	var old unix.Rlimit
	require.NoError(t, unix.Getrlimit(unix.RLIMIT_MEMLOCK, &old))
	if err := unix.Setrlimit(unix.RLIMIT_MEMLOCK, &unix.Rlimit{Cur: n, Max: old.Max}); err != nil {
		testenv.Missing(t, "mlock", fmt.Errorf("lower RLIMIT_MEMLOCK: %w", err))
	}
	t.Cleanup(func() {
		assert.NoError(t, unix.Setrlimit(unix.RLIMIT_MEMLOCK, &old))
	})

	// Root is exempt from the limit. The probe below notices if it cannot give up that privilege.
	const nobody = 65534
	if os.Geteuid() == 0 && syscall.Seteuid(nobody) == nil {
		t.Cleanup(func() { require.NoError(t, syscall.Seteuid(0)) })
	}

	probe, err := mem.Alloc(int(n) + 1)
	require.NoError(t, err)
	defer probe.Close()
	if probe.Pin() == nil {
		testenv.Missing(t, "mlock", "this process may pin beyond RLIMIT_MEMLOCK (CAP_IPC_LOCK)")
	}
}

func TestPoolFallsBackToUnpinned(t *testing.T) {
	lowerMemlock(t, 64<<10)
	var log strings.Builder
	p := mempool.NewPool(mempool.PoolConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})

	s, err := p.Get(mempool.MaxBuffer)
	require.NoError(t, err)
	assert.Equal(t, mem.Host, s.Memory().Kind())

	st := p.Stats()
	assert.Zero(t, st.Pinned)
	assert.NotZero(t, st.Mapped)
	require.Error(t, st.PinError)
	for _, want := range []string{"4 MiB", "RLIMIT_MEMLOCK is 64 KiB", "limits.conf", "LimitMEMLOCK", "--ulimit memlock"} {
		assert.ErrorContains(t, st.PinError, want, "PinError")
		assert.Contains(t, log.String(), want)
	}

	s.Release()
	assert.NoError(t, p.Close())
}
