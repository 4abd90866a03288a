package ranks

import (
	"bytes"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"
)

// throttleStart waits up to 50 ms for the run queue to drain. Hundreds of ranks starting at once
// would starve each other long enough to trigger failure detection.
func throttleStart() {
	for range 50 {
		if runnable() <= 2*runtime.NumCPU() {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// niceRanksPerCPU is the oversubscription above which ranks could starve this process, which serves
// their rendezvous store.
const niceRanksPerCPU = 16

// lowerPriority renices a rank if the CPUs are heavily oversubscribed.
func (c *Supervisor) lowerPriority(pid int) {
	if c.Ranks > niceRanksPerCPU*runtime.NumCPU() {
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, pid, 10) // best effort
	}
}

// runnable returns the number of runnable threads on this host, or 0 if it is unknown.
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
