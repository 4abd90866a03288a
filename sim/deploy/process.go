package deploy

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/leasedir"
)

// A grant is a job's permission to run. A helper process withdraws it when its standard input ends. That
// also happens if this process is killed, so the jobs of a dead scheduler save their work and stop.
type grant struct {
	// withdraw asks the job to stop. Later calls return the result of the first.
	withdraw func() error
}

func holdGrant(channel leasedir.Dir) (*grant, error) {
	helper := exec.Command("/bin/sh", "-c", `trap '' INT TERM HUP; read -r _; command -p rm -f "$0"`, channel.GrantFile())
	helper.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // survives a signal to this process's group
	input, err := helper.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := helper.Start(); err != nil {
		return nil, err
	}

	withdraw := func() error {
		input.Close()
		if err := helper.Wait(); err != nil { // someone may have killed it
			return os.RemoveAll(channel.GrantFile())
		}
		return nil
	}
	return &grant{withdraw: sync.OnceValue(withdraw)}, nil
}

// openOutput opens and locks a job's log. The launcher shares the lock through its standard output, so a job
// that has outlived its scheduler cannot be started a second time.
func openOutput(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	if err != nil {
		return nil, err
	}

	// Other errors mean that the file system has no locks.
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		f.Close()
		return nil, fmt.Errorf("another run of the job is still writing to %s; wait for it to exit, or use another directory", path)
	}
	return f, nil
}

// closeOutput closes the result of openOutput, and unlocks it even if a dying process still has it open.
func closeOutput(f *os.File) error {
	_ = syscall.Flock(int(f.Fd()), syscall.LOCK_UN) // fails only if locking did
	return f.Close()
}

// processesWith returns the processes on this host that were started with an entry in their environment.
// Unlike a process group or a session, that survives setsid(2). It finds none on systems without /proc.
func processesWith(entry string) (pids []int) {
	examined := map[int]bool{}
	deadline := time.Now().Add(killDelay) // a process may be stuck in execve(2)

	// Some sandboxes hide addresses, so that all processes seem to be in execve, including this one.
	own, _ := os.ReadFile("/proc/self/environ")
	showsExec := !truncatedByExec(os.Getpid(), own)

	// A process may fork and exit before it is examined, so continue until a listing has nothing new.
	for again := true; again && time.Now().Before(deadline); {
		again = false
		dirs, _ := os.ReadDir("/proc")
		for _, dir := range dirs {
			pid, err := strconv.Atoi(dir.Name())
			if err != nil || examined[pid] {
				continue
			}
			again = true

			environment, err := os.ReadFile("/proc/" + dir.Name() + "/environ") // fails for other users, and after an exit
			switch {
			case slices.Contains(strings.Split(string(environment), "\x00"), entry):
				pids = append(pids, pid)
			case err == nil && showsExec && truncatedByExec(pid, environment):
				time.Sleep(time.Millisecond)
				continue
			}
			examined[pid] = true
		}
	}
	return pids
}

// truncatedByExec reports whether the environment that was just read from a process is incomplete. The file
// ends early if execve(2) replaces the address space, and is empty until the new program has been loaded.
func truncatedByExec(pid int, environment []byte) bool {
	// The numbers of the fields in proc_pid_stat(5).
	const (
		state     = 3
		vsize     = 23
		startCode = 26
		envStart  = 50
		envEnd    = 51
	)

	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // fails after an exit
	afterName := stat[bytes.LastIndexByte(stat, ')')+1:]
	fields := strings.Fields(string(afterName))
	if len(fields) <= envEnd-state {
		return false
	}
	field := func(number int) uint64 {
		value, _ := strconv.ParseUint(fields[number-state], 10, 64)
		return value
	}

	// Zombies and kernel threads have no address space.
	loading := field(vsize) != 0 && field(startCode) == 0
	return loading || field(envStart)+uint64(len(environment)) < field(envEnd)
}
