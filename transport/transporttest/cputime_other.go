//go:build !unix

package transporttest

import "time"

// cpuTime is not implemented on this platform.
func cpuTime() (time.Duration, bool) { return 0, false }
