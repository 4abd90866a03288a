package cli

import (
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"
)

// The bar appears after progressDelay and is redrawn every redrawInterval.
const (
	progressDelay  = 2 * time.Second
	redrawInterval = 200 * time.Millisecond
)

// Progress draws a progress bar with the estimated remaining time. A separate goroutine draws it,
// so Add is cheap. All methods are safe to call on a nil Progress.
type Progress struct {
	label string
	total int64
	done  atomic.Int64
	quit  chan struct{}
	wg    sync.WaitGroup

	mu  sync.Mutex // serializes terminal output
	bar *progressbar.ProgressBar
}

// StartProgress starts a bar with the given label that counts up to work. It returns nil if to is
// not a terminal or work is 0, as for an unbounded run.
func StartProgress(to *os.File, label string, work int) *Progress {
	if work == 0 || !term.IsTerminal(int(to.Fd())) {
		return nil
	}

	p := &Progress{label: label, total: int64(work), quit: make(chan struct{})}
	p.bar = progressbar.NewOptions64(p.total,
		progressbar.OptionSetWriter(to),
		progressbar.OptionSetDescription(label),
		progressbar.OptionSetWidth(30),
		progressbar.OptionSetPredictTime(false),
		progressbar.OptionSetElapsedTime(false),
	)
	p.wg.Go(p.run)
	return p
}

// run redraws the bar until Stop.
func (p *Progress) run() {
	began := time.Now()
	delay := progressDelay
	for {
		select {
		case <-time.After(delay):
		case <-p.quit:
			return
		}
		p.draw(time.Since(began))
		delay = redrawInterval
	}
}

func (p *Progress) draw(elapsed time.Duration) {
	done := p.done.Load()

	p.mu.Lock()
	defer p.mu.Unlock()
	if done > 0 {
		p.bar.Describe(p.label + ", " + timeLeft(elapsed, done, p.total))
	}
	_ = p.bar.Set64(done) // drawing errors are harmless
}

// timeLeft formats the remaining time, assuming a constant rate.
func timeLeft(elapsed time.Duration, done, total int64) string {
	left := time.Duration(float64(elapsed) * float64(total-done) / float64(done))
	return max(left, time.Second).Round(time.Second).String() + " left"
}

// Add records completed work.
func (p *Progress) Add(work int) {
	if p != nil {
		p.done.Add(int64(work))
	}
}

// Suspend hides the bar while print runs.
func (p *Progress) Suspend(print func()) {
	if p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		_ = p.bar.Clear()
	}
	print()
}

// Stop stops drawing and erases the bar.
func (p *Progress) Stop() {
	if p != nil {
		close(p.quit)
		p.wg.Wait()
		_ = p.bar.Clear()
	}
}
