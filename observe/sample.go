package observe

import "time"

// A Sample shows where a process was at one instant, and what has slowed it down since it started. It has
// no arguments of functions and no other data of the program.
type Sample struct {
	// Missing says why Stacks, or the whole sample, is empty.
	Missing string `json:"missing,omitempty"`
	// Stacks lists the distinct stacks, first that of main.main and then the others that have a frame of the
	// program. Their size is limited, so they may cover fewer than Goroutines.
	Stacks     []Stack       `json:"stacks,omitempty"`
	Goroutines int           `json:"goroutines,omitempty"`
	Uptime     time.Duration `json:"uptime,omitempty"`
	GC         GCStats       `json:"gc,omitzero"`
	// Throttling is zero unless a cgroup limits the CPU time of the process.
	Throttling Throttling `json:"throttling,omitzero"`
}

// A Stack is the call stack of Count goroutines, starting with the innermost frame.
type Stack struct {
	Count  int     `json:"count"`
	Frames []Frame `json:"frames"`
}

// A Frame is a line of code in a [Stack].
type Frame struct {
	Function string `json:"function"` // with the import path of its package
	File     string `json:"file"`
	Line     int    `json:"line"`
	// Program is set for package main, the main module and modules that were built from a local directory,
	// except for the Ringo library.
	Program bool `json:"program,omitempty"`
}

// GCStats holds the totals of the garbage collector.
type GCStats struct {
	Cycles int64         `json:"cycles"`
	Paused time.Duration `json:"paused"` // with all goroutines stopped
	// LongestPause is the largest part of Paused in one of the last 256 cycles.
	LongestPause time.Duration `json:"longest_pause"`
	// CPUTime is the runtime's estimate. It excludes work on CPUs that had nothing else to do.
	CPUTime time.Duration `json:"cpu_time"`
}

// Throttling holds the totals in cpu.stat of a cgroup with a CPU quota. They cover all its processes.
type Throttling struct {
	Periods   int64         `json:"periods"`   // in which the cgroup has run
	Throttled int64         `json:"throttled"` // periods in which it has used up its quota
	Time      time.Duration `json:"time"`      // for which it was stopped, summed over the CPUs
}
