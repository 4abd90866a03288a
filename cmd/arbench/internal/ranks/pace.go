package ranks

import (
	"bytes"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"
)

// throttleStart waits until the ranks that were started before have little left to do, but no longer than 50 ms:
// hundreds that start at once take turns so seldom that some seem dead.
func throttleStart() {
	for range 50 {
		if runnable() <= 2*runtime.NumCPU() {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// niceRanksPerCPU says how many ranks to a processor leave this process too little of it: the store, which they all
// need, is here.
const niceRanksPerCPU = 16

// lowerPriority has a rank give way to this process, where there are hundreds.
func (c *Supervisor) lowerPriority(pid int) {
	if c.Ranks > niceRanksPerCPU*runtime.NumCPU() {
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, pid, 10) // it can do without
	}
}

// runnable is how many threads of this machine run or want to, or 0 if the system does not say.
func runnable() int {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return 0
	}
	fields := bytes.Fields(b)
	if len(fields) < 4 {
		return 0
	}
	n, _, _ := bytes.Cut(fields[3], []byte("/"))
	count, _ := strconv.Atoi(string(n))
	return count
}
