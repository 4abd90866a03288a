package allreduce

import "syscall"

// callerID returns a nonzero value that identifies the calling goroutine while it is locked to its
// thread.
func callerID() uint64 { return uint64(syscall.Gettid()) }
