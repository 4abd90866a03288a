//go:build race

package racesync

import "runtime"

// Disable makes the race detector ignore the synchronization of this goroutine. Call it before entersyscallblock.
func Disable() { runtime.RaceDisable() }

// Enable undoes Disable. Call it after exitsyscall.
func Enable() { runtime.RaceEnable() }
