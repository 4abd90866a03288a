package ranks

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// Watchdog is a helper process that kills the ranks' process groups when its parent exits for any
// reason. Pdeathsig alone would kill the ranks but not their children.
//
// A rank may have children before its parent knows its PID. The parent therefore first announces a mark, which
// the rank and its children inherit in their environment, and then replaces it with the process group.
//
// Creating the process group in advance would make the mark unnecessary. But a wrapper such as timeout(1)
// could then leave that group, and escape the watchdog.
type Watchdog struct {
	cmd *exec.Cmd
	to  *os.File // write end of the watchdog's standard input, which also ends if this process dies
}

const (
	// watchdogVariable is set in the environment of the watchdog process.
	watchdogVariable = "_RINGO_WATCHDOG"
	// markPrefix and a random text make up the entry that marks an environment.
	markPrefix = "_RINGO_START="
)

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

// Start starts cmd, which must create a process group, and makes w responsible for that group. w may be nil.
// Start is safe for concurrent use.
func (w *Watchdog) Start(cmd *exec.Cmd) error {
	mark := w.announce(cmd)
	defer w.send("-" + mark)

	if err := cmd.Start(); err != nil {
		return err
	}
	w.send("+" + strconv.Itoa(cmd.Process.Pid))
	return nil
}

// announce adds a new mark to the environment of cmd, and makes w responsible for the processes that have it.
func (w *Watchdog) announce(cmd *exec.Cmd) (mark string) {
	mark = markPrefix + rand.Text()
	cmd.Env = append(cmd.Environ(), mark)
	w.send("+" + mark)
	return mark
}

// Remove undoes Start, once the group has been killed or is empty.
func (w *Watchdog) Remove(group int) { w.send("-" + strconv.Itoa(group)) }

// send writes a line for readTargets. Write errors mean that the watchdog is gone and are ignored.
func (w *Watchdog) send(line string) {
	if w != nil {
		_, _ = fmt.Fprintln(w.to, line)
	}
}

// RunWatchdog runs the watchdog to completion and returns true if this process was started by
// StartWatchdog. Otherwise it returns false immediately.
func RunWatchdog() bool {
	if os.Getenv(watchdogVariable) == "" {
		return false
	}

	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	groups, marks := readTargets(os.Stdin)
	for group := range groups {
		_ = syscall.Kill(-group, syscall.SIGKILL) // the group may already be gone
	}
	if len(marks) > 0 {
		killMarked(marks)
	}

	if len(groups)+len(marks) > 0 { // last, because the write may block
		fmt.Fprintln(os.Stderr, "ringo: killed the ranks on this host: the process that started them has died")
	}
	return true
}

// readTargets applies the lines "+PGID", "-PGID", "+MARK" and "-MARK" until EOF, and returns what remains.
func readTargets(from io.Reader) (groups map[int]bool, marks map[string]bool) {
	groups = map[int]bool{}
	marks = map[string]bool{}
	lines := bufio.NewReader(from)
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			return groups, marks
		}

		target := strings.Trim(line, "+-\n")
		if strings.HasPrefix(target, markPrefix) {
			setMember(marks, target, line[0] == '+')
		} else if group, err := strconv.Atoi(target); err == nil && group >= lowestGroup {
			setMember(groups, group, line[0] == '+')
		}
	}
}

func setMember[K comparable](set map[K]bool, key K, isMember bool) {
	if isMember {
		set[key] = true
	} else {
		delete(set, key)
	}
}

// lowestGroup is the lowest process group that can be killed. "Group" 1 would signal every process, and 0 the
// watchdog's own group.
const lowestGroup = 2

// killMarked kills the groups of the processes that have one of the marks. It finds none without /proc.
//
// It searches several times, because it cannot see a process that is created during a search, or the environment
// of one that is in the middle of execve.
func killMarked(marks map[string]bool) {
	// Reading an environment blocks while its process holds the lock of its memory map, as one that is stuck in a driver
	// may. Those that are older than the watchdog cannot have a mark.
	since, err := startTime(os.Getpid())
	if err != nil {
		return
	}

	isMark := func(entry string) bool { return marks[entry] }
	for _, pause := range []time.Duration{0, 20 * time.Millisecond, 200 * time.Millisecond} {
		time.Sleep(pause)

		for _, pid := range processesSince(since) {
			environ, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // empty if it has exited or is another user's
			if !slices.ContainsFunc(strings.Split(string(environ), "\x00"), isMark) {
				continue
			}
			if group, err := syscall.Getpgid(pid); err == nil && group >= lowestGroup {
				_ = syscall.Kill(-group, syscall.SIGKILL)
			}
		}
	}
}

// processesSince returns the processes whose startTime is at least since.
func processesSince(since uint64) (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if start, err := startTime(pid); err == nil && start >= since {
			pids = append(pids, pid)
		}
	}
	return pids
}

// startTime returns when a process was created, in clock ticks since boot.
func startTime(pid int) (uint64, error) {
	p, err := hostinfo.ReadProcess(strconv.Itoa(pid))
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(p.Start, 10, 64)
}
