package testenv

import "time"

// AfterFunc is like [time.AfterFunc], but waits for at least a nanosecond. Use it in a synctest bubble if d can be zero.
//
// The runtime of Go 1.26 runs an expired timer on the thread that sets it, while another thread may be running the
// bubble's other timers. They share one context of the race detector, which then crashes.
func AfterFunc(d time.Duration, f func()) *time.Timer {
	return time.AfterFunc(max(d, time.Nanosecond), f)
}
