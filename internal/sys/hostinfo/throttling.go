package hostinfo

import "time"

// Throttling tells how often a cgroup has been stopped because it had used up its CPU quota.
type Throttling struct {
	Periods, Throttled int64
	Time               time.Duration
}

// ReadThrottling describes this process's cgroup, or the ancestor that has been stopped for the longest
// time. The result is zero if none of them has a quota.
func ReadThrottling() Throttling { return cgroupThrottling() }
