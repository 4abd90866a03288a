package doctor

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
)

// errNoProgress means that a child process was killed because it had stopped making progress.
var errNoProgress = errors.New("no progress")

// A child is a process that may crash, hang or even be impossible to kill.
type child struct {
	cmd *exec.Cmd
	// idleTimeout is the longest time without progress.
	idleTimeout time.Duration
	// onLine receives each line of standard output and standard error, and reports whether it shows progress.
	onLine func(line string) (progress bool)
	// quit is the signal that a hung process receives before SIGKILL.
	quit syscall.Signal
}

// run runs the process until it exits, it stops making progress or ctx is done.
func (c child) run(ctx context.Context) error {
	runtime.LockOSThread() // see ranks.SysProcAttr
	defer runtime.UnlockOSThread()

	output, childEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer output.Close()

	c.cmd.SysProcAttr = ranks.SysProcAttr() // a process group, which Ctrl-C reaches only through ctx
	c.cmd.Stdout = childEnd
	c.cmd.Stderr = childEnd
	err = c.cmd.Start()
	childEnd.Close()
	if err != nil {
		return err
	}

	stopWatching := context.AfterFunc(ctx, func() { output.Close() })
	defer stopWatching()
	err = c.read(output, c.idleTimeout)

	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.Is(err, os.ErrDeadlineExceeded):
		c.signal(c.quit)
		_ = c.read(output, time.Second) // for its stacks
		err = fmt.Errorf("%w for %v", errNoProgress, c.idleTimeout)
	default: // its output has ended
		return c.reap(c.idleTimeout)
	}

	c.signal(syscall.SIGKILL)
	_ = c.reap(0)
	return err
}

// signal signals the process and its children, if they still exist.
func (c child) signal(s syscall.Signal) { _ = syscall.Kill(-c.cmd.Process.Pid, s) }

// read passes lines to c.onLine until the output ends, or until there is no progress for the given time.
func (c child) read(output *os.File, idleTimeout time.Duration) error {
	lines := bufio.NewScanner(output)
	lines.Buffer(nil, rdzv.MaxValue)

	extend := func() error { return output.SetReadDeadline(time.Now().Add(idleTimeout)) }
	if err := extend(); err != nil {
		return err
	}

	for lines.Scan() {
		if progress := c.onLine(lines.Text()); !progress {
			continue
		}
		if err := extend(); err != nil {
			return err
		}
	}
	return lines.Err()
}

// reap kills the process unless it exits within the given time. It abandons one that is stuck in a driver.
func (c child) reap(limit time.Duration) error {
	exited := make(chan error, 1)
	go func() { exited <- c.cmd.Wait() }()
	killer := time.AfterFunc(limit, func() { c.signal(syscall.SIGKILL) })
	defer killer.Stop()

	select {
	case err := <-exited:
		return err
	case <-time.After(limit + grace):
		return errors.New("the process cannot be killed")
	}
}
