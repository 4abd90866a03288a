package flight

import (
	"cmp"
	"encoding/json"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/observe"
)

const (
	// maxGoroutines bounds the time and the memory that a goroutine profile takes.
	maxGoroutines = 50_000
	// maxStackBytes limits the encoded size of the stacks in a sample, which must fit in a value of the store.
	maxStackBytes = 128 << 10
)

var processStart = time.Now()

// encodeSample returns the detailed reply to "ringo status", which includes the stacks of all goroutines. Every
// client of the store can read the reply, so it holds only an explanation if the store does not authenticate
// its clients.
func (r *Recorder) encodeSample() []byte {
	sample := &observe.Sample{Missing: "the store does not authenticate its clients; " +
		"remove RINGO_INSECURE or, with etcd, log in as a user (see SECURITY.md)"}
	if r.cfg.Generation.Store().Authenticated() {
		sample = takeSample()
	}

	text, _ := json.Marshal(sample) // cannot fail: strings and numbers only
	return text
}

// takeSample describes this process, which keeps running meanwhile.
func takeSample() *observe.Sample {
	sample := &observe.Sample{
		Goroutines: runtime.NumGoroutine(),
		Uptime:     time.Since(processStart),
		GC:         readGCStats(),
		Throttling: observe.Throttling(hostinfo.ReadThrottling()),
	}
	if sample.Goroutines > maxGoroutines {
		sample.Missing = fmt.Sprintf("the process has %d goroutines, and the limit is %d; look for a leak", sample.Goroutines, maxGoroutines)
		return sample
	}

	stacks := readStacks()
	slices.SortStableFunc(stacks, func(a, b observe.Stack) int { return cmp.Compare(relevance(b), relevance(a)) })
	sample.Stacks = limitSize(stacks)
	return sample
}

func readGCStats() observe.GCStats {
	var gc debug.GCStats
	debug.ReadGCStats(&gc) // unlike runtime.ReadMemStats, it does not stop the world

	cpu := []metrics.Sample{{Name: "/cpu/classes/gc/total:cpu-seconds"}, {Name: "/cpu/classes/gc/mark/idle:cpu-seconds"}}
	metrics.Read(cpu)
	seconds := cpu[0].Value.Float64() - cpu[1].Value.Float64()

	return observe.GCStats{
		Cycles:       gc.NumGC,
		Paused:       gc.PauseTotal,
		LongestPause: slices.Max(append(gc.Pause, 0)),
		CPUTime:      time.Duration(seconds * float64(time.Second)),
	}
}

// readStacks returns the distinct stacks of all goroutines, the most common first.
//
// It parses the goroutine profile of package pprof, because the alternatives have drawbacks. runtime.Stack
// would stop the world for the whole time, and reveal the arguments of functions. runtime.GoroutineProfile
// keeps only the innermost 32 frames, which may not include any of the program's own code.
func readStacks() (stacks []observe.Stack) {
	var profile strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&profile, 1) // a Builder cannot fail

	// Each stack starts with its count and its return addresses, as in "3 @ 0x43a 0x46f".
	for line := range strings.Lines(profile.String()) {
		countText, addresses, _ := strings.Cut(line, " @ ")
		if count, err := strconv.Atoi(countText); err == nil {
			stacks = append(stacks, observe.Stack{Count: count, Frames: resolveFrames(addresses)})
		}
	}
	return stacks
}

func resolveFrames(addresses string) (resolved []observe.Frame) {
	var pcs []uintptr
	for field := range strings.FieldsSeq(addresses) {
		pc, _ := strconv.ParseUint(field, 0, 64)
		pcs = append(pcs, uintptr(pc))
	}

	frames := runtime.CallersFrames(pcs)
	for more := len(pcs) > 0; more; {
		var f runtime.Frame
		f, more = frames.Next()
		resolved = append(resolved, observe.Frame{Function: f.Function, File: f.File, Line: f.Line, Program: isProgram(&f)})
	}
	return resolved
}

const ringoModule = "github.com/ringo-ccl/ringo"

// isProgram returns the value of observe.Frame.Program.
func isProgram(f *runtime.Frame) bool {
	isIn := func(path string) bool {
		return strings.HasPrefix(f.Function, path+".") || strings.HasPrefix(f.Function, path+"/")
	}
	if isIn("main") || strings.HasSuffix(f.File, "_test.go") {
		return true
	}
	return !isIn(ringoModule) && slices.ContainsFunc(localModules(), isIn)
}

// localModules returns the paths of the modules that were not downloaded.
var localModules = sync.OnceValue(func() (paths []string) {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return nil
	}

	paths = append(paths, info.Main.Path)
	for _, m := range info.Deps {
		if cmp.Or(m.Replace, m).Version == "(devel)" {
			paths = append(paths, m.Path)
		}
	}
	return paths
})

// relevance ranks the stacks as observe.Sample documents.
func relevance(s observe.Stack) int {
	switch {
	case slices.ContainsFunc(s.Frames, func(f observe.Frame) bool { return f.Function == "main.main" }):
		return 2
	case slices.ContainsFunc(s.Frames, func(f observe.Frame) bool { return f.Program }):
		return 1
	}
	return 0
}

// limitSize returns the leading stacks that fit in maxStackBytes.
func limitSize(stacks []observe.Stack) []observe.Stack {
	size := 0
	for i, s := range stacks {
		text, _ := json.Marshal(s) // cannot fail: strings and numbers only
		size += len(text)
		if size > maxStackBytes {
			return stacks[:i]
		}
	}
	return stacks
}
