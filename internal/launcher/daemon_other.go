//go:build !linux

package launcher

import (
	"fmt"
	"os"
)

// daemonOf assumes that the parent process is the launcher daemon. A wrapper script must therefore
// exec the program, unless RINGO_JOB is set.
func daemonOf(string) daemon { return daemon{id: fmt.Sprint(os.Getppid())} }
