package hostinfo

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"
)

// Process holds selected fields of /proc/PID/stat; see proc_pid_stat(5).
type Process struct {
	Name   string
	State  string // "R" if running or runnable
	Parent int
	Start  string // start time in clock ticks since boot
}

// Indexes among the fields that follow the name. proc_pid_stat(5) numbers them 3, 4 and 22.
const (
	stateField  = 0
	parentField = 1
	startField  = 19
)

// procIsForeign reports whether /proc belongs to another PID namespace, as after unshare --pid without a new
// mount. Its numbers then name unrelated processes.
var procIsForeign = sync.OnceValue(func() bool {
	self, _ := os.Readlink("/proc/self")
	return self != strconv.Itoa(os.Getpid())
})

// ReadProcess parses the stat file in a directory of /proc, such as "self" or "PID/task/TID".
func ReadProcess(dir string) (Process, error) {
	if procIsForeign() {
		return Process{}, errors.New("/proc is not mounted for this PID namespace")
	}
	stat, err := os.ReadFile("/proc/" + dir + "/stat")
	if err != nil {
		return Process{}, err
	}

	// The parenthesized name may itself contain spaces and parentheses.
	open, end := bytes.IndexByte(stat, '('), bytes.LastIndexByte(stat, ')')
	if open < 0 || end < open {
		return Process{}, fmt.Errorf("/proc/%s/stat: missing command name", dir)
	}
	fields := bytes.Fields(stat[end+1:])
	if len(fields) <= startField {
		return Process{}, fmt.Errorf("/proc/%s/stat: too few fields", dir)
	}

	parent, err := strconv.Atoi(string(fields[parentField]))
	return Process{
		Name:   string(stat[open+1 : end]),
		State:  string(fields[stateField]),
		Parent: parent,
		Start:  string(fields[startField]),
	}, err
}

// HasRunnableThread reports whether a thread of the process is running or waiting for a CPU. It returns
// false without /proc.
func HasRunnableThread(pid int) bool {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, thread := range threads {
		p, err := ReadProcess(fmt.Sprintf("%d/task/%s", pid, thread.Name()))
		if err == nil && p.State == "R" {
			return true
		}
	}
	return false
}

// CPUWait returns the time that this process's threads have waited for a CPU, divided by the time that
// they have run. It returns 0 if the kernel does not report that.
func CPUWait() float64 {
	var running, waiting float64
	threads, _ := filepath.Glob("/proc/self/task/*/schedstat")
	for _, name := range threads {
		var threadRunning, threadWaiting float64
		text, _ := os.ReadFile(name)
		_, _ = fmt.Sscan(string(text), &threadRunning, &threadWaiting) // the thread may have exited
		running += threadRunning
		waiting += threadWaiting
	}
	return waiting / max(running, 1)
}

// CanLockAllMemory reports whether CAP_IPC_LOCK exempts this process from RLIMIT_MEMLOCK. It does so
// only in the initial user namespace.
func CanLockAllMemory() bool {
	const capIPCLock = 1 << 14
	return effectiveCapabilities()&capIPCLock != 0 && inInitialUserNamespace()
}

// effectiveCapabilities returns the capabilities of this process as a bit mask, or 0 without /proc.
func effectiveCapabilities() uint64 {
	mask, _ := strconv.ParseUint(statusField("self", "CapEff"), 16, 64)
	return mask
}

// inInitialUserNamespace reports whether this process's user namespace maps all 2^32-1 user IDs.
func inInitialUserNamespace() bool {
	ids, err := os.ReadFile("/proc/self/uid_map")
	if err != nil { // the kernel has no user namespaces
		return true
	}
	return bytes.Contains(ids, []byte("4294967295"))
}

// Debugger reports whether a debugger holds the process, and describes it as in "gdb (pid 12)". It returns
// false for a process that a signal has stopped, and without /proc.
func Debugger(pid int) (name string, held bool) {
	isHeld := func(dir string) bool {
		p, err := ReadProcess(dir)
		return err == nil && p.State == "t"
	}
	if !isHeld(strconv.Itoa(pid)) {
		return "", false
	}

	// Require that at least half of the threads are stopped. Requiring all would miss a debugger that is
	// stepping one thread. Requiring only one would also match strace, which stops just the threads that are
	// making a system call.
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	stopped := 0
	for _, thread := range threads {
		if isHeld(fmt.Sprintf("%d/task/%s", pid, thread.Name())) {
			stopped++
		}
	}
	if 2*stopped < len(threads) {
		return "", false
	}

	tracer := statusField(statusField(strconv.Itoa(pid), "TracerPid"), "Tgid") // TracerPid names a thread
	if tracer == "" {
		return "a debugger", true // in another PID namespace
	}
	return fmt.Sprintf("%s (pid %s)", statusField(tracer, "Name"), tracer), true
}

// DebuggerInterval returns the time between two checks if each of n processes calls [Debugger] for all n of
// them. Such a round takes n² calls in total, so this interval limits them to one call per millisecond on
// average.
func DebuggerInterval(n int) time.Duration {
	return time.Duration(n) * time.Duration(n) * time.Millisecond
}

// statusField returns a value from the status file in a directory of /proc, or "".
func statusField(dir, name string) string {
	status, _ := os.ReadFile("/proc/" + dir + "/status")
	for line := range bytes.Lines(status) {
		if value, found := bytes.CutPrefix(line, []byte(name+":")); found {
			return string(bytes.TrimSpace(value))
		}
	}
	return ""
}

// Siblings returns the other processes that run the same executable as this one, or nil without /proc.
func Siblings() []int {
	own, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return nil
	}

	var pids []int
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if exe, _ := os.Readlink("/proc/" + entry.Name() + "/exe"); exe == own {
			pids = append(pids, pid)
		}
	}
	return pids
}
