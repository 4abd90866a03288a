// Package racesync keeps the race detector from using the P of a goroutine that has given it away.
//
// Code that calls entersyscallblock itself runs without a P until it calls exitsyscall. The directive go:norace removes
// the detector's checks from such code, but coverage still adds its counters, also to syscall.RawSyscall6. Under the race
// detector, each counter is an atomic operation that the detector carries out, and it crashes if it needs the P for its
// bookkeeping. Between [Disable] and [Enable], it performs atomic operations without any bookkeeping.
//
// Without the race detector, both functions do nothing.
package racesync
