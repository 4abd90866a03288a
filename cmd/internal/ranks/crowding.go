package ranks

import (
	"math/bits"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// This file keeps a job with far more ranks than CPUs from starving itself. In such a job, every process
// waits a long time for a CPU, including the launcher that serves the store. The ranks then suspect that the
// store has failed, and their checks on it use up the remaining CPU time. The file has no effect on a job
// with at most crowdedRanksPerCPU ranks per CPU.
const (
	crowdedRanksPerCPU = 16
	// maxStartupTime is how long a rank can delay the start of another. A rank that is busy for longer
	// is doing work of its own before it joins, or the host is busy with other programs.
	maxStartupTime = time.Second
	// ThrottleInterval is how often to call Local.MayStart while it returns false.
	ThrottleInterval = 5 * time.Millisecond
	// slackPerRank, times the ranks per CPU, is the timer slack of a rank. That is much less than the
	// rank waits for a CPU anyway.
	slackPerRank = 100 * time.Microsecond
)

// crowdSize returns the number of ranks above which a job is crowded.
func crowdSize() int { return crowdedRanksPerCPU * runtime.NumCPU() }

func (l *Local) isCrowded() bool { return l.Ranks > crowdSize() }

func (l *Local) ranksPerCPU() int { return l.Ranks / runtime.NumCPU() }

// MayStart reports whether the next of the initial ranks may start now. Hundreds of ranks that start at once
// would delay each other long enough to trigger failure detection. So each waits for the one that is
// crowdSize ranks ahead of it. Other programs on the host do not count.
func (l *Local) MayStart() bool {
	next := len(l.started)
	ahead := next - crowdSize()
	return ahead < 0 || next >= l.Ranks || !l.started[ahead].isStarting()
}

// isStarting reports whether the process is still on its way to Join. No rank leaves the first Join before all
// have started, so one that has arrived there has no runnable thread.
func (p *process) isStarting() bool {
	return time.Since(p.began) < maxStartupTime && hostinfo.HasRunnableThread(p.cmd.Process.Pid)
}

// relaxTimers lets the kernel delay the timers of the ranks that the calling thread starts.
//
// While a goroutine waits for a CPU, the Go runtime's monitor thread wakes up every 20 µs. With hundreds of
// such processes, that would take a quarter of the host's CPU time.
func (l *Local) relaxTimers() {
	if l.isCrowded() {
		setTimerSlack(time.Duration(l.ranksPerCPU()) * slackPerRank)
	}
}

// limitThreads sets GOMAXPROCS=1 for cmd, unless the user has set it. A rank never gets a second CPU, but
// its runtime would keep waking threads that look for work.
func (l *Local) limitThreads(cmd *exec.Cmd) {
	if !l.isCrowded() {
		return
	}

	const prefix = "GOMAXPROCS="
	env := cmd.Environ()
	isSet := slices.ContainsFunc(env, func(variable string) bool { return strings.HasPrefix(variable, prefix) })
	if !isSet {
		cmd.Env = append(env, prefix+"1")
	}
}

// lowerPriority keeps the ranks from starving this process, which serves their rendezvous store. Three more
// levels of niceness halve a process's weight, so the weight of all ranks together stays about the same.
func (l *Local) lowerPriority(pid int) {
	if !l.isCrowded() {
		return
	}

	const initial, perDoubling, highest = 7, 3, 19
	doublings := bits.Len(uint(l.ranksPerCPU()/crowdedRanksPerCPU)) - 1
	niceness := min(initial+perDoubling*doublings, highest)

	// Given a process instead of its group, Linux would change only the main thread.
	_ = syscall.Setpriority(syscall.PRIO_PGRP, pid, niceness) // best effort
}
