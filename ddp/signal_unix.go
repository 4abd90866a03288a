//go:build unix

package ddp

import (
	"os"
	"syscall"
)

// stopSignal has the effect of Job.Stop.
var stopSignal os.Signal = syscall.SIGUSR1
