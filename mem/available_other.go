//go:build !linux

package mem

// available reports that the limits are unknown on this system.
func available() (a availability, known bool) { return availability{}, false }
