//go:build !linux

package hostmem

// available reports that the limits are unknown on this system.
func available() (a availability, known bool) { return availability{}, false }
