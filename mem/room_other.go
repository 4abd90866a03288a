//go:build !linux

package mem

// available does not know.
func available() (r availability, known bool) { return availability{}, false }
