package cli

import (
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"
)

// A run shows its progress once it has taken longRun, every redraw.
const (
	progressDelay  = 2 * time.Second
	redrawInterval = 200 * time.Millisecond
)

// Progress draws a bar and the time that is left on a terminal. It draws from a
// goroutine of its own, so that Add costs next to nothing. A nil Progress draws nothing.
type Progress struct {
	label string
	total int64
	done  atomic.Int64
	quit  chan struct{}
	wg    sync.WaitGroup

	mu  sync.Mutex // held while something is on its way to the terminal
	bar *progressbar.ProgressBar
}

// StartProgress counts to the work of a whole run, of which doing is the name, as in "measuring". It returns nil when to is no terminal,
// and for a run without an end, which has no work to count to.
func StartProgress(to *os.File, label string, work int) *Progress {
	if work == 0 || !term.IsTerminal(int(to.Fd())) {
		return nil
	}
	p := &Progress{label: label, total: int64(work), quit: make(chan struct{})}
	p.bar = progressbar.NewOptions64(p.total, progressbar.OptionSetWriter(to), progressbar.OptionSetDescription(label),
		progressbar.OptionSetWidth(30), progressbar.OptionSetPredictTime(false), progressbar.OptionSetElapsedTime(false))
	p.wg.Go(p.run)
	return p
}

// run redraws the bar until Stop.
func (p *Progress) run() {
	began := time.Now()
	for next := time.After(progressDelay); ; next = time.After(redrawInterval) {
		select {
		case <-next:
		case <-p.quit:
			return
		}
		done := p.done.Load()
		p.mu.Lock()
		if done > 0 {
			p.bar.Describe(p.label + ", " + timeLeft(time.Since(began), done, p.total))
		}
		_ = p.bar.Set64(done) // it is only a picture
		p.mu.Unlock()
	}
}

// timeLeft says how long the rest of the work takes, if it goes on as before.
func timeLeft(elapsed time.Duration, done, total int64) string {
	left := time.Duration(float64(elapsed) * float64(total-done) / float64(done))
	return max(left, time.Second).Round(time.Second).String() + " left"
}

// Add counts work that is done.
func (p *Progress) Add(work int) {
	if p != nil {
		p.done.Add(int64(work))
	}
}

// Suspend takes the bar off the terminal while print prints.
func (p *Progress) Suspend(print func()) {
	if p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		_ = p.bar.Clear()
	}
	print()
}

// Stop takes the bar away for good.
func (p *Progress) Stop() {
	if p != nil {
		close(p.quit)
		p.wg.Wait()
		_ = p.bar.Clear()
	}
}
