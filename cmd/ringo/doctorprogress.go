package main

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/doctor"
)

// A run that ends within firstLineDelay prints no progress. A longer one prints a line every lineInterval.
const (
	firstLineDelay = 2 * time.Second
	lineInterval   = 10 * time.Second
)

// doctorProgress shows what "ringo doctor" is doing. Launchers and logs take whole lines, so it prints those, except
// that a path of --full has a bar on a terminal. A timer prints the lines, because a step that hangs reports nothing.
type doctorProgress struct {
	out io.Writer

	mu      sync.Mutex
	timer   *time.Timer // nil after stop
	began   time.Time
	steps   []string        // that are running, oldest first
	at      doctor.Position // zero unless a path is running
	bar     *cli.Progress   // of that path; nil without a terminal
	percent int             // of that path
}

// startDoctorProgress returns a doctorProgress that prints to out until it is stopped.
func startDoctorProgress(out io.Writer) *doctorProgress {
	p := &doctorProgress{out: out, began: time.Now()}

	p.mu.Lock() // tick reads p.timer
	defer p.mu.Unlock()
	p.timer = time.AfterFunc(firstLineDelay, p.tick)
	return p
}

// begin implements doctor.Config.Begin.
func (p *doctorProgress) begin(step string) (end func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.steps = append(p.steps, step)

	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		i := slices.Index(p.steps, step)
		p.steps = slices.Delete(p.steps, i, i+1)
	}
}

// show implements doctor.Config.Progress.
func (p *doctorProgress) show(at doctor.Position) {
	p.mu.Lock()
	defer p.mu.Unlock()

	isNewPath := at.Path != p.at.Path
	p.at = at
	if isNewPath {
		p.bar.Stop()
		p.bar = nil
		p.percent = 0
	}
	if at.Path == "" {
		return
	}

	if file, ok := p.out.(*os.File); ok && isNewPath {
		p.bar = cli.StartProgress(file, p.pathLabel(), 100)
	}
	percent := min(int(100*at.Done), 100)
	p.bar.Add(percent - p.percent)
	p.percent = percent
	if isNewPath {
		p.printLine()
	}
}

func (p *doctorProgress) pathLabel() string {
	return fmt.Sprintf("path %d of %d: %s", p.at.Index+1, p.at.Paths, p.at.Path)
}

func (p *doctorProgress) tick() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.timer != nil {
		p.printLine()
	}
}

// printLine prints the current path or step, if any, and schedules the next line. The caller holds p.mu.
func (p *doctorProgress) printLine() {
	const width = 20
	next := lineInterval
	switch {
	case p.bar != nil: // it draws itself
	case p.at.Path != "":
		overall := (100*p.at.Index + p.percent) / p.at.Paths
		fmt.Fprintf(p.out, "[%-*s] %3d%%  %s\n", width, strings.Repeat("#", overall*width/100), overall, p.pathLabel())
	case len(p.steps) > 0:
		fmt.Fprintf(p.out, "ringo: after %v, trying to %s\n", time.Since(p.began).Round(time.Second), p.steps[len(p.steps)-1])
	default: // between two steps
		next = firstLineDelay
	}

	if p.timer != nil {
		p.timer.Reset(next)
	}
}

// stop ends the output and erases the bar. It may be called more than once.
func (p *doctorProgress) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.timer != nil {
		p.timer.Stop()
		p.timer = nil
	}
	p.bar.Stop()
	p.bar = nil
}
