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

// Process is a process on a Host whose output is captured.
type Process struct {
	// Name identifies the process in errors.
	Name string

	cmd *exec.Cmd

	mu      sync.Mutex
	lines   []string
	changed chan struct{} // closed and replaced after each line and on exit
	exited  bool
}

// Launch starts cmd on the host and captures its stdout and stderr.
func (h *Host) Launch(name string, cmd *exec.Cmd) (*Process, error) {
	out, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	cmd.Stdout, cmd.Stderr = in, in
	err = h.Start(cmd)
	in.Close()
	if err != nil {
		out.Close()
		return nil, err
	}
	p := &Process{Name: name, cmd: cmd, changed: make(chan struct{})}
	go p.collect(out)
	return p, nil
}

func (p *Process) collect(out io.ReadCloser) {
	defer out.Close()
	for r := bufio.NewReader(out); ; {
		line, err := r.ReadString('\n')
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

func (p *Process) update(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	close(p.changed)
	p.changed = make(chan struct{})
}

// Signal sends s to the process. It does nothing if the process has exited.
func (p *Process) Signal(s syscall.Signal) { _ = p.cmd.Process.Signal(s) }

// PID returns the process ID in the caller's PID namespace.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Lines returns the output so far and whether the process has exited.
func (p *Process) Lines() (lines []string, exited bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.lines), p.exited
}

// WaitForLine returns the first output line that satisfies match. It returns an error if the
// process exits or ctx is done before there is one.
func (p *Process) WaitForLine(ctx context.Context, match func(line string) bool) (string, error) {
	for seen := 0; ; {
		p.mu.Lock()
		lines, exited, changed := p.lines[seen:], p.exited, p.changed
		p.mu.Unlock()
		if i := slices.IndexFunc(lines, match); i >= 0 {
			return lines[i], nil
		}
		seen += len(lines)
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
		p.mu.Lock()
		exited, changed := p.exited, p.changed
		p.mu.Unlock()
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
