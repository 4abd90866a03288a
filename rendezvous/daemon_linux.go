package rendezvous

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// hydraDaemons lists the programs that spawn MPI ranks. Linux truncates names to 15 bytes.
var hydraDaemons = []string{"hydra_pmi_proxy", "hydra_bstrap_pr", "pmi_proxy", "mpiexec.hydra", "mpiexec", "mpispawn"}

// daemonOf returns the launcher daemon that spawned this rank: the nearest ancestor that is a known
// daemon or whose environment lacks variable (such as "PMI_RANK=3"). Wrappers such as shells and
// profilers inherit the variable and are skipped. It returns the zero value if the daemon is not
// visible, as in a container.
func daemonOf(variable string) daemon {
	for pid := os.Getppid(); pid > 1; {
		p, err := readProcess(strconv.Itoa(pid))
		if err != nil {
			return daemon{}
		}
		// Treat a process with an unreadable environment as a privileged wrapper.
		env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
		inherits := err != nil || slices.Contains(strings.Split(string(env), "\x00"), variable)
		if !inherits || slices.Contains(hydraDaemons, p.name) {
			return daemon{id: fmt.Sprintf("%s %d started at %s", p.name, pid, p.start), launcher: argument(pid, "--control-port")}
		}
		pid = p.parent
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

// runningProcess holds selected fields of /proc/PID/stat; see proc_pid_stat(5).
type runningProcess struct {
	name   string
	state  string // "R" if running or runnable
	parent int
	start  string // start time in clock ticks since boot
}

// readProcess parses the stat file in a directory of /proc, such as "self" or "PID/task/TID".
func readProcess(dir string) (runningProcess, error) {
	stat, err := os.ReadFile("/proc/" + dir + "/stat")
	if err != nil {
		return runningProcess{}, err
	}
	// The parenthesized name may itself contain spaces and parentheses.
	open, end := bytes.IndexByte(stat, '('), bytes.LastIndexByte(stat, ')')
	if open < 0 || end < open {
		return runningProcess{}, fmt.Errorf("/proc/%s/stat: missing command name", dir)
	}
	fields := bytes.Fields(stat[end+1:])
	if len(fields) < 20 {
		return runningProcess{}, fmt.Errorf("/proc/%s/stat: too few fields", dir)
	}
	parent, err := strconv.Atoi(string(fields[1]))
	return runningProcess{name: string(stat[open+1 : end]), state: string(fields[0]), parent: parent, start: string(fields[19])}, err
}
