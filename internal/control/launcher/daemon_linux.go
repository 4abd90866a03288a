package launcher

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// hydraDaemons lists the programs that spawn MPI ranks. Linux truncates names to 15 bytes.
var hydraDaemons = []string{"hydra_pmi_proxy", "hydra_bstrap_pr", "pmi_proxy", "mpiexec.hydra", "mpiexec", "mpispawn"}

// daemonOf returns the launcher daemon that spawned a rank: the nearest ancestor that is a known
// daemon or whose environment lacks variable (such as "PMI_RANK=3"). Wrappers such as shells and
// profilers inherit the variable and are skipped. It returns the zero value if the daemon is not
// visible, as in a container.
func daemonOf(parent int, variable string) daemon {
	for pid := parent; pid > 1; {
		p, err := hostinfo.ReadProcess(strconv.Itoa(pid))
		if err != nil {
			return daemon{}
		}
		if !inherits(pid, variable) || slices.Contains(hydraDaemons, p.Name) {
			return daemon{
				id:       fmt.Sprintf("%s %d started at %s", p.Name, pid, p.Start),
				launcher: argument(pid, "--control-port"),
			}
		}
		pid = p.Parent
	}
	return daemon{}
}

// inherits reports whether a process was started with variable, which has the form "NAME=value".
func inherits(pid int, variable string) bool {
	environ, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return true // treat a process with an unreadable environment as a privileged wrapper
	}
	return slices.Contains(strings.Split(string(environ), "\x00"), variable)
}

// argument returns the value of option on the process's command line, or "".
func argument(pid int, option string) string {
	line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	arguments := strings.Split(string(line), "\x00")
	i := slices.Index(arguments, option)
	if i < 0 || i+1 == len(arguments) {
		return ""
	}
	return arguments[i+1]
}
