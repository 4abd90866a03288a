//go:build linux && cgo

package cuda

import (
	"os"
	"runtime"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/cudatest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestCallsStayOnTheThread(t *testing.T) {
	d := openDevice(t).(*device)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	caller := syscall.Gettid()
	require.NoError(t, d.do("test", func() error {
		assert.Equal(t, caller, syscall.Gettid())
		return nil
	}))
}

func TestCallsKeepTheThreadsSettings(t *testing.T) {
	needFakeDriver(t) // for a second GPU
	other, err := Open(1)
	require.NoError(t, err)
	defer other.Close()

	program := cudatest.NewProgram(t, 1)
	before := program.ThreadSettings()

	r := newLoneRank(t)
	for name, request := range r.waitingRequests() {
		assert.NoError(t, r.group.Do(t.Context(), request), name)
	}
	assert.NoError(t, r.group.Do(t.Context(), r.onGPU))
	_, err = r.device.AllocationID(r.device.At(1, 1))
	assert.Error(t, err)

	assert.Equal(t, before, program.ThreadSettings())
}

// waitingRequests returns the requests that have a WaitEvent, by name.
func (r *loneRank) waitingRequests() map[string]allreduce.Request {
	return map[string]allreduce.Request{"AllReduce": r.withEvents, "Send": r.send, "Recv": r.recv}
}

// The runtime rounds short timers up to 1 ms. Here each query takes a known time on a fake clock, which only
// a timer could advance further.
func TestWaitEventUsesNoTimer(t *testing.T) {
	const (
		queries   = 20 // few enough to end before the watchdog needs a lock that the query holds
		queryTime = 2 * time.Millisecond
	)
	synctest.Test(t, func(t *testing.T) {
		r := newLoneRank(t)
		for name, request := range r.waitingRequests() {
			remaining := queries
			r.device.isOpen = func() bool {
				if remaining == 0 {
					return true
				}
				remaining--
				<-time.After(queryTime)
				return false
			}

			start := time.Now()
			require.NoError(t, r.group.Do(t.Context(), request))
			assert.Equal(t, queries*queryTime, time.Since(start), name)
		}
	})
}

// TestLatencyBudget limits the time that Ringo adds to a call on GPU buffers, and the CPU time of a long wait.
func TestLatencyBudget(t *testing.T) {
	testenv.NeedTimed(t)
	if os.Getenv("RINGO_TEST_CUDA_DELAYS") != "0" {
		t.Skip("needs a driver without delays; run cuda/test.sh latency")
	}
	const (
		maxRegistrationCost = 2 * time.Microsecond // enough for a query per buffer, but not for a thread switch
		maxDelay            = 50 * time.Microsecond
		maxCPUs             = 0.7
	)
	r := newLoneRank(t)

	costs := make([]time.Duration, 15)
	for i := range costs {
		costs[i] = r.latency(r.registered) - r.latency(r.onGPU)
	}
	assert.Less(t, median(costs), maxRegistrationCost, "cost of registration")

	for name, request := range r.waitingRequests() {
		noticed := r.delay(request, shortWait, 101)
		assert.Less(t, noticed, maxDelay, "%s after a short wait", name)

		cpus := cpusUsed(t, func() { noticed = r.delay(request, longWait, 9) })
		assert.Less(t, noticed, maxDelay, "%s after a long wait", name)
		assert.Less(t, cpus, maxCPUs, "%s during a long wait", name)
	}
}
