package spinwait

import (
	"os"
	"runtime"
	"runtime/metrics"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// The runtime lets a starved goroutine run after 10 ms too, so the tests in this file count yields
// instead of only waiting for the goroutine.

// yieldPastHold makes a wait of the given number of yields, as if its hold had already ended.
func yieldPastHold(s *Spinner, yields int) {
	s.skip = 0 // another process may have taken a time slice
	s.Begin()
	defer s.End()

	s.untimed = false
	s.start = now()
	s.last = s.start
	s.holdEnd = s.start
	for range yields {
		s.Yield()
	}
}

func TestYieldRunsGoroutines(t *testing.T) {
	testenv.OneP(t)
	defer Retain()()
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()

	var ran atomic.Int32
	done := make(chan struct{})
	go func() {
		defer close(done)
		for b := make([]byte, 1); ; ran.Add(1) {
			if _, err := r.Read(b); err != nil {
				return
			}
		}
	}()

	// A busy machine can make a park reach its deadline before the scheduler polls the network.
	const rounds, yields = 20, 8
	s := Spinner{MaxSpin: time.Hour}
	for round := range int32(rounds) {
		go ran.Add(1)
		yieldPastHold(&s, yields)
		require.Equal(t, 3*round+1, ran.Load(), "a runnable goroutine")

		time.AfterFunc(0, func() { ran.Add(1) })
		yieldPastHold(&s, yields)
		require.Equal(t, 3*round+2, ran.Load(), "a timer")

		_, err := w.Write([]byte{0})
		require.NoError(t, err)
		yieldPastHold(&s, yields)
		require.Equal(t, 3*round+3, ran.Load(), "a goroutine that waits for a pipe")
	}
	w.Close()
	<-done
}

func TestHold(t *testing.T) {
	for yield, want := range map[time.Duration]time.Duration{
		0:                     minHold,
		50 * time.Microsecond: minHold,
		time.Millisecond:      125 * time.Microsecond,
		10 * time.Millisecond: maxHold,
	} {
		s := Spinner{goroutineYield: yield}
		assert.Equal(t, want, s.hold(), "after a yield of %v", yield)
	}
}

func TestBlock(t *testing.T) {
	testenv.OneP(t)
	type call struct {
		timeout time.Duration
		handOff bool
	}
	const timeSlice, forever = 10 * time.Millisecond, -1

	for name, tt := range map[string]struct {
		lastYield, timeout time.Duration
		timesOut           bool
		want               []call
	}{
		"cheap yields":                {0, forever, false, []call{{forever, true}}},
		"costly yields, short wait":   {timeSlice, forever, false, []call{{maxHold, false}}},
		"costly yields, long wait":    {timeSlice, forever, true, []call{{maxHold, false}, {forever, true}}},
		"costly yields, near timeout": {timeSlice, minHold, true, []call{{minHold, false}}},
	} {
		var calls []call
		s := Spinner{goroutineYield: tt.lastYield}
		s.block(tt.timeout, func(timeout time.Duration, handOff bool) bool {
			calls = append(calls, call{timeout, handOff})
			return tt.timesOut
		})
		assert.Equal(t, tt.want, calls, name)
	}
}

// TestBlockHandsOffP blocks until a goroutine ends the sleep, which that one does only once it has
// seen the caller in the system call. Garbage collections meanwhile scan the caller's stack.
func TestBlockHandsOffP(t *testing.T) {
	testenv.OneP(t)
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	require.NoError(t, err)
	defer unix.Close(fd)

	inSyscall := func() uint64 {
		samples := []metrics.Sample{{Name: "/sched/goroutines/not-in-go:goroutines"}}
		metrics.Read(samples)
		return samples[0].Value.Uint64()
	}
	others := inSyscall()
	go func() {
		for inSyscall() <= others {
			runtime.Gosched()
		}
		runtime.GC()
		incrementEventFD(uintptr(fd))
	}()

	var s Spinner
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	ready, err := s.Poll(fds, -1)
	for err == unix.EINTR {
		ready, err = s.Poll(fds, -1)
	}
	require.NoError(t, err)
	assert.Equal(t, 1, ready)
}

func TestWaitsDoNotAllocate(t *testing.T) {
	defer Retain()()
	s := Spinner{MaxSpin: time.Hour}
	fds := []unix.PollFd{{Fd: -1}}
	word := new(uint32)
	assert.Zero(t, testing.AllocsPerRun(100, func() {
		yieldPastHold(&s, 1)
		anyRunnable()
		s.FutexWait(word, 1, time.Second)
		_, _ = s.Poll(fds, 0)
	}))
}

func TestRetain(t *testing.T) {
	p := &processParker
	assert.False(t, p.park(), "without a user")

	first, second := Retain(), Retain()
	first()
	first()
	assert.True(t, p.park())
	second()
	assert.Nil(t, p.file)
}

func BenchmarkYieldToGoroutines(b *testing.B) {
	defer Retain()()
	var s Spinner
	for b.Loop() {
		s.yieldToGoroutines()
	}
}
