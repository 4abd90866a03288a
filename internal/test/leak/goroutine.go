package leak

import (
	"runtime"
	"strings"
)

// permanentFuncs identifies goroutines that the runtime and the standard library start on demand
// and never stop.
var permanentFuncs = []string{
	"os/signal.loop(",
	"os/signal.signal_recv(",
	"runtime.ensureSigM(",
	"runtime/pprof.profileWriter(",
	"runtime.ReadTrace(",
}

// addGoroutines adds all goroutines except the permanent ones to s.
func addGoroutines(s snapshot) {
	for _, stack := range strings.Split(Stacks(), "\n\n") {
		// The first line has the form "goroutine 18 [chan receive, 2 minutes]:".
		id, frames, ok := strings.Cut(stack, " [")
		if ok && !permanent(frames) {
			s[id] = "[" + strings.TrimSpace(frames)
		}
	}
}

func permanent(frames string) bool {
	for _, f := range permanentFuncs {
		if strings.Contains(frames, f) {
			return true
		}
	}
	return false
}

// Stacks returns the stacks of all goroutines.
func Stacks() string {
	for size := 64 << 10; ; size *= 2 {
		buf := make([]byte, size)
		n := runtime.Stack(buf, true)
		if n < size { // otherwise the text may be truncated
			return string(buf[:n])
		}
	}
}
