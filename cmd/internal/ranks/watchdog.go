package ranks

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// Watchdog is a helper process that kills the ranks' process groups when its parent exits for any
// reason. Pdeathsig alone would kill the ranks but not their children.
//
// If the parent is killed between the start of a rank and Add, any children that the rank already has survive.
type Watchdog struct {
	cmd *exec.Cmd
	to  *os.File // write end of the watchdog's standard input, which also ends if this process dies
}

// watchdogVariable is set in the environment of the watchdog process.
const watchdogVariable = "_RINGO_WATCHDOG"

// Executable is like [os.Executable], but also works without /proc if the working directory has not changed.
func Executable() (string, error) {
	if path, err := os.Executable(); err == nil {
		return path, nil
	}

	path, err := exec.LookPath(os.Args[0])
	if err != nil {
		return "", fmt.Errorf("find this program: %w; mount /proc, or start it by its full path", err)
	}
	return filepath.Abs(path)
}

// StartWatchdog re-executes the current program, whose main function must call RunWatchdog. The
// watchdog does not use env, but other processes of the user can find it there.
func StartWatchdog(env ...string) (*Watchdog, error) {
	self, err := Executable()
	if err != nil {
		return nil, err
	}
	from, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer from.Close()

	w := &Watchdog{cmd: exec.Command(self), to: to}
	w.cmd.Env = append([]string{watchdogVariable + "=1"}, env...)
	w.cmd.Stdin = from
	w.cmd.Stderr = os.Stderr
	w.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // survives a signal to the parent's group
	if err := w.cmd.Start(); err != nil {
		to.Close()
		return nil, fmt.Errorf("start watchdog process: %w", err)
	}
	return w, nil
}

// Close makes the watchdog kill any remaining ranks and waits for it to exit.
func (w *Watchdog) Close() error {
	w.to.Close()
	return w.cmd.Wait()
}

// Add makes w, which may be nil, responsible for a process group. Write errors mean that the watchdog
// is gone and are ignored.
func (w *Watchdog) Add(group int) {
	if w != nil {
		_, _ = fmt.Fprintf(w.to, "+%d\n", group)
	}
}

// Remove undoes Add, once the leader of the group has exited.
func (w *Watchdog) Remove(group int) {
	if w != nil {
		_, _ = fmt.Fprintf(w.to, "-%d\n", group)
	}
}

// RunWatchdog runs the watchdog to completion and returns true if this process was started by
// StartWatchdog. Otherwise it returns false immediately.
func RunWatchdog() bool {
	if os.Getenv(watchdogVariable) == "" {
		return false
	}

	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	groups := readGroups(os.Stdin)
	for group := range groups {
		_ = syscall.Kill(-group, syscall.SIGKILL) // the group may already be gone
	}
	if len(groups) > 0 { // last, because the write may block
		fmt.Fprintln(os.Stderr, "ringo: killed the ranks on this host: the process that started them has died")
	}
	return true
}

// readGroups applies "+PGID" and "-PGID" lines until EOF and returns the remaining groups.
func readGroups(from io.Reader) map[int]bool {
	groups := map[int]bool{}
	lines := bufio.NewReader(from)
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			return groups
		}

		// Killing "group" 1 would signal every process, and 0 the watchdog's own group.
		group, err := strconv.Atoi(strings.Trim(line, "+-\n"))
		if err != nil || group <= 1 {
			continue
		}
		if line[0] == '+' {
			groups[group] = true
		} else {
			delete(groups, group)
		}
	}
}
