//go:build !linux

package launcher

import (
	"fmt"
)

// daemonOf assumes that the parent process is the launcher daemon. A wrapper script must therefore
// exec the program, unless RINGO_JOB is set.
func daemonOf(parent int, _ string) daemon { return daemon{id: fmt.Sprint(parent)} }
