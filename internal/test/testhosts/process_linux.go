package testhosts

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
)

// Process is a process on a Host whose output is captured. It is safe for concurrent use.
//
// A process counts as exited only once all of its output has been read, so a child that inherited
// its stdout keeps it alive.
type Process struct {
	// Name identifies the process in errors.
	Name string

	cmd *exec.Cmd

	mu      sync.Mutex
	lines   []string      // only appended to, so a slice of it can be read without mu
	changed chan struct{} // closed and replaced after each line and on exit
	exited  bool
}

// Launch starts cmd on the host and captures its stdout and stderr.
func (h *Host) Launch(name string, cmd *exec.Cmd) (*Process, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	cmd.Stdout = writeEnd
	cmd.Stderr = writeEnd

	err = h.Start(cmd)
	writeEnd.Close() // the process has its own copy, and this one would prevent EOF
	if err != nil {
		readEnd.Close()
		return nil, err
	}

	p := &Process{Name: name, cmd: cmd, changed: make(chan struct{})}
	go p.collect(readEnd)
	return p, nil
}

// collect records the output of the process and then its exit.
func (p *Process) collect(output io.ReadCloser) {
	defer output.Close()

	reader := bufio.NewReader(output)
	for {
		line, err := reader.ReadString('\n')
		if line != "" {
			p.update(func() { p.lines = append(p.lines, strings.TrimSuffix(line, "\n")) })
		}
		if err != nil {
			break
		}
	}

	_ = p.cmd.Wait() // the result is in cmd.ProcessState
	p.update(func() { p.exited = true })
}

// update calls change with p.mu held and wakes the waiting goroutines.
func (p *Process) update(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()

	change()
	close(p.changed)
	p.changed = make(chan struct{})
}

// state returns the output so far, whether the process has exited, and a channel that is closed when
// either changes.
func (p *Process) state() (lines []string, exited bool, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lines, p.exited, p.changed
}

// Signal sends s to the process. It does nothing if the process has exited.
func (p *Process) Signal(s syscall.Signal) { _ = p.cmd.Process.Signal(s) }

// PID returns the process ID in the caller's PID namespace.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Lines returns the output so far and whether the process has exited.
func (p *Process) Lines() (lines []string, exited bool) {
	lines, exited, _ = p.state()
	return slices.Clone(lines), exited
}

// Output returns the output so far as one string.
func (p *Process) Output() string {
	lines, _, _ := p.state()
	return strings.Join(lines, "\n")
}

// Follow calls f for each line of output, from the first one, and returns when the process has exited.
func (p *Process) Follow(f func(line string)) {
	_, _ = p.WaitForLine(context.Background(), func(line string) bool {
		f(line)
		return false // so the result is always the error that the process has exited
	})
}

// WaitForLine returns the first output line that satisfies match, which it calls once for each line
// in order. It returns an error if the process exits or ctx is done before there is one.
func (p *Process) WaitForLine(ctx context.Context, match func(line string) bool) (string, error) {
	seen := 0
	for {
		lines, exited, changed := p.state()
		for _, line := range lines[seen:] {
			if match(line) {
				return line, nil
			}
		}
		seen = len(lines)

		if exited {
			return "", fmt.Errorf("%s exited (%v) without printing the expected line", p.Name, p.cmd.ProcessState)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", fmt.Errorf("%s: %w", p.Name, context.Cause(ctx))
		}
	}
}

// Wait waits for the process to exit and returns its exit code, or -1 if a signal killed it.
func (p *Process) Wait(ctx context.Context) (int, error) {
	for {
		_, exited, changed := p.state()
		if exited {
			return p.cmd.ProcessState.ExitCode(), nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return 0, fmt.Errorf("%s is still running: %w", p.Name, context.Cause(ctx))
		}
	}
}

// WasKilled reports whether the process has exited because of SIGKILL.
func (p *Process) WasKilled() bool {
	if _, exited, _ := p.state(); !exited {
		return false
	}
	status := p.cmd.ProcessState.Sys().(syscall.WaitStatus)
	return status.Signal() == syscall.SIGKILL
}
