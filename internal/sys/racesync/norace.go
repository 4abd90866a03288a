//go:build !race

package racesync

// Disable makes the race detector ignore the synchronization of this goroutine. Call it before entersyscallblock.
func Disable() {}

// Enable undoes Disable. Call it after exitsyscall.
func Enable() {}
