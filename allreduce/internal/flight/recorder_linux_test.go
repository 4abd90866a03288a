package flight_test

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestPinnedCPU(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var allowed unix.CPUSet
	require.NoError(t, unix.SchedGetaffinity(0, &allowed))
	if allowed.Count() < 2 {
		testenv.Missing(t, "cpus", "fewer than two are usable")
	}

	r := newRank(t).start()
	assert.Nil(t, r.Record(1).PinnedCPU)

	cpu := 0
	for !allowed.IsSet(cpu) {
		cpu++
	}
	var one unix.CPUSet
	one.Set(cpu)
	require.NoError(t, unix.SchedSetaffinity(0, &one))
	defer func() { assert.NoError(t, unix.SchedSetaffinity(0, &allowed)) }()
	assert.Equal(t, &cpu, r.Record(1).PinnedCPU)
}
