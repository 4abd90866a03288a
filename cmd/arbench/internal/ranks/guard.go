package ranks

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
)

// Watchdog is a process that ends the ranks, with all that they have started, when the process that
// started it is gone, in whatever way. The kernel by itself would end only the ranks.
type Watchdog struct {
	cmd *exec.Cmd
	to  *os.File
}

// watchdogVariable makes a program the guard.
const watchdogVariable = "ARBENCH_GUARD"

// StartWatchdog runs this program again, whose main calls BeGuard.
func StartWatchdog() (*Watchdog, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	from, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer from.Close()
	g := &Watchdog{cmd: exec.Command(self), to: to}
	g.cmd.Env, g.cmd.Stdin = []string{watchdogVariable + "=1"}, from
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := g.cmd.Start(); err != nil {
		to.Close()
		return nil, fmt.Errorf("start what ends the ranks if this process is killed: %w", err)
	}
	return g, nil
}

// Close ends the guard, and what is left of the ranks.
func (g *Watchdog) Close() error {
	g.to.Close()
	return g.cmd.Wait()
}

// add and remove say which process groups there are. A guard that is gone cannot be told.
func (g *Watchdog) add(group int) {
	if g != nil {
		_, _ = fmt.Fprintf(g.to, "+%d\n", group)
	}
}

func (g *Watchdog) remove(group int) {
	if g != nil {
		_, _ = fmt.Fprintf(g.to, "-%d\n", group)
	}
}

// RunWatchdog reports whether this process was started as the guard. If so, it has done its work.
func RunWatchdog() bool {
	if os.Getenv(watchdogVariable) == "" {
		return false
	}
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	groups := readGroups(os.Stdin)
	for group := range groups {
		_ = syscall.Kill(-group, syscall.SIGKILL) // it may have ended
	}
	return true
}

// readGroups reads which groups there are until the other end is closed.
func readGroups(from io.Reader) map[int]bool {
	groups := map[int]bool{}
	for lines := bufio.NewReader(from); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return groups
		}
		group, err := strconv.Atoi(strings.Trim(line, "+-\n"))
		switch {
		case err != nil || group <= 1:
		case line[0] == '+':
			groups[group] = true
		default:
			delete(groups, group)
		}
	}
}
