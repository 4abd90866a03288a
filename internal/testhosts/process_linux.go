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

// Process is a program that runs on a host, and what it has printed.
type Process struct {
	// Name tells the process apart from others in errors.
	Name string

	cmd *exec.Cmd

	mu      sync.Mutex
	lines   []string
	changed chan struct{} // closed and replaced after each line, and closed for good at the end
	exited  bool
}

// Launch starts cmd on the host and collects what it prints.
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
	_ = p.cmd.Wait() // State has it
	p.update(func() { p.exited = true })
}

func (p *Process) update(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	close(p.changed)
	p.changed = make(chan struct{})
}

// Signal sends a signal to the process, which may have ended.
func (p *Process) Signal(s syscall.Signal) { _ = p.cmd.Process.Signal(s) }

// PID is the process's number as the test sees it.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Lines returns what the process has printed so far, and whether it has ended.
func (p *Process) Lines() (lines []string, exited bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.lines), p.exited
}

// WaitForLine waits for the first line that is wanted, and returns it. It fails when the process ends without one, or
// ctx does.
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
			return "", fmt.Errorf("%s ended (%v) without the line that was waited for", p.Name, p.cmd.ProcessState)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", fmt.Errorf("%s: %w", p.Name, context.Cause(ctx))
		}
	}
}

// Wait waits until the process has ended, and returns its exit status; -1 after a signal.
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
			return 0, fmt.Errorf("%s still runs: %w", p.Name, context.Cause(ctx))
		}
	}
}
