package leak

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// recorder is a testing.TB that records cleanups and errors.
type recorder struct {
	testing.TB
	cleanups []func()
	errors   []string
}

func (r *recorder) Helper()          {}
func (r *recorder) Cleanup(f func()) { r.cleanups = append(r.cleanups, f) }
func (r *recorder) Failed() bool     { return len(r.errors) > 0 }
func (r *recorder) Errorf(format string, args ...any) {
	r.errors = append(r.errors, fmt.Sprintf(format, args...))
}

// observe runs body under a leak check and returns the reported errors.
func observe(t *testing.T, grace time.Duration, body func()) string {
	r := &recorder{TB: t}
	check(r, grace)
	body()
	for _, cleanup := range slices.Backward(r.cleanups) {
		cleanup()
	}
	return strings.Join(r.errors, "\n")
}

func TestNoLeaks(t *testing.T) {
	assert.Empty(t, observe(t, gracePeriod, func() {}))
}

func leakyLoop(stop chan struct{}) { <-stop }

func TestGoroutine(t *testing.T) {
	stop := make(chan struct{})
	defer close(stop)
	got := observe(t, 20*time.Millisecond, func() { go leakyLoop(stop) })
	assert.Contains(t, got, "leakyLoop", "a leaked goroutine was not reported")
}

func TestExitingGoroutine(t *testing.T) {
	//nolint:forbidigo // the test needs a goroutine that exits late
	got := observe(t, gracePeriod, func() { go time.Sleep(30 * time.Millisecond) })
	assert.Empty(t, got, "an exiting goroutine was reported")
}

func TestDescriptor(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("descriptors are checked only on Linux")
	}
	var r, w *os.File
	got := observe(t, 20*time.Millisecond, func() { r, w, _ = os.Pipe() })
	assert.Equal(t, 2, strings.Count(got, "pipe:"), "want two leaked descriptors, got %q", got)
	r.Close()
	w.Close()

	again := observe(t, gracePeriod, func() {
		r, w, _ := os.Pipe()
		r.Close()
		w.Close()
	})
	assert.Empty(t, again, "closed descriptors were reported")
}

func TestChild(t *testing.T) {
	if _, err := os.ReadFile(fmt.Sprintf("/proc/self/task/%d/children", os.Getpid())); err != nil {
		testenv.Missing(t, "procfs", err)
	}

	cmd := exec.Command("sleep", "60")
	got := observe(t, 20*time.Millisecond, func() {
		if err := cmd.Start(); err != nil {
			testenv.Missing(t, "coreutils", err)
		}
	})
	assert.Contains(t, got, "child process", "a child was not reported")
	cmd.Process.Kill()
	cmd.Wait()
}

func TestFailedTestIsNotChecked(t *testing.T) {
	stop := make(chan struct{})
	defer close(stop)
	r := &recorder{TB: t}
	check(r, 20*time.Millisecond)

	go leakyLoop(stop)
	r.Errorf("failed")
	r.cleanups[0]()
	assert.Len(t, r.errors, 1, "checked a failed test")
}
