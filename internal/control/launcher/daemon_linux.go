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
		// Treat a process with an unreadable environment as a privileged wrapper.
		env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
		inherits := err != nil || slices.Contains(strings.Split(string(env), "\x00"), variable)
		if !inherits || slices.Contains(hydraDaemons, p.Name) {
			return daemon{id: fmt.Sprintf("%s %d started at %s", p.Name, pid, p.Start), launcher: argument(pid, "--control-port")}
		}
		pid = p.Parent
	}
	return daemon{}
}

// argument returns the value of option on the process's command line, or "".
func argument(pid int, option string) string {
	line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	arguments := strings.Split(string(line), "\x00")
	if i := slices.Index(arguments, option); i >= 0 && i+1 < len(arguments) {
		return arguments[i+1]
	}
	return ""
}
