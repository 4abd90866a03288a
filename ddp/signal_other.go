//go:build !unix

package ddp

import "os"

// stopSignal is nil because this system has no SIGUSR1.
var stopSignal os.Signal
