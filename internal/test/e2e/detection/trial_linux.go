package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/e2e/job"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// trial is one job with one injected fault.
type trial struct {
	*job.Job
	ctx    context.Context
	random *rand.Rand
	net    *testhosts.Network
	fault  fault
	result *result

	began time.Time // start of the fault, or its end if the job must survive
	// faulty lists the ranks whose errors are not checked. They still must not hang.
	faulty []int
	// validSuspects returns the ranks that a healthy rank may report as failed.
	validSuspects func(rank int) []int
	// wantText returns a substring that the rank's error must contain.
	wantText func(*job.Rank) string
	// resume is called after the healthy ranks have failed.
	resume func()
}

// hangTimeout is how far a rank may exceed the bound before it counts as hung instead of late.
const hangTimeout = 15 * time.Second

// runTrial runs the trial determined by seed.
func runTrial(ctx context.Context, seed uint64) (r result) {
	t := &trial{
		ctx:      ctx,
		random:   rand.New(rand.NewPCG(seed, 0)),
		fault:    faults[seed%uint64(len(faults))],
		result:   &r,
		resume:   func() {},
		wantText: func(*job.Rank) string { return "" },
	}
	r.Seed, r.Fault = seed, t.fault.name
	if err := t.run(); err != nil {
		r.OtherError = err.Error()
	}
	if !r.ok() {
		r.Logs = t.saveLogs()
	}
	return r
}

func (t *trial) run() (err error) {
	t.result.Hosts = t.fault.hosts + t.random.IntN(5-t.fault.hosts)
	if t.net, err = testhosts.Open(t.result.Hosts); err != nil {
		return err
	}
	defer t.net.Close()
	t.chooseJob()
	if err := t.inject(); err != nil {
		return err
	}
	if t.fault.bound == 0 {
		t.checkSurvives()
	} else {
		t.checkAborts()
	}
	for _, r := range t.Ranks {
		r.Signal(syscall.SIGKILL) // faulty and hung ranks may still be running
		if _, err := r.Wait(t.ctx); err != nil {
			return err
		}
	}
	for _, h := range t.net.Hosts {
		left, err := h.Leftovers()
		t.result.Leftovers = append(t.result.Leftovers, left...)
		if err != nil {
			return err
		}
	}
	return nil
}

// chooseJob creates a job with a random message size and one or two ranks per host, in block or
// round-robin order.
func (t *trial) chooseJob() {
	hosts := t.net.Hosts
	if t.random.IntN(3) == 0 {
		hosts = append(slices.Clone(hosts), hosts...)
		if t.random.IntN(2) == 0 {
			slices.SortFunc(hosts, func(a, b *testhosts.Host) int { return strings.Compare(a.Name, b.Name) })
		}
	}
	t.result.Ranks = len(hosts)
	t.Job = job.New(t.fault.name, job.Plan{Steps: job.Endless, Pause: 20 * time.Millisecond, JoinTimeout: 30 * time.Second,
		Elements: []int{10, 5000, 100_000}[t.random.IntN(3)]}, hosts...)
}

func (t *trial) inject() error {
	if t.fault.duringJoin {
		return t.fault.inject(t)
	}
	if err := t.Start(); err != nil {
		return err
	}
	if err := t.waitRunning(time.Time{}); err != nil {
		return fmt.Errorf("job failed to start: %w", err)
	}
	t.sleepBetween(0, 200*time.Millisecond)
	t.began = time.Now()
	return t.fault.inject(t)
}

// sleepBetween sleeps for a random duration in [lo, hi).
func (t *trial) sleepBetween(lo, hi time.Duration) {
	select {
	case <-time.After(lo + time.Duration(t.random.Int64N(int64(hi-lo)))):
	case <-t.ctx.Done():
	}
}

// waitRunning waits until every rank has completed a step after since.
func (t *trial) waitRunning(since time.Time) error {
	ctx, cancel := context.WithTimeout(t.ctx, 2*hangTimeout)
	defer cancel()
	for _, r := range t.Ranks {
		e, err := r.WaitForFunc(ctx, func(e job.Event) bool {
			return e.Kind == job.Running && e.Time.After(since) || e.Kind == job.Failed || e.Kind == job.WrongResult
		})
		if err == nil && e.Kind != job.Running {
			err = fmt.Errorf("%s: %s", r.Name, e.Text)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkSurvives checks that the job keeps running and shuts down cleanly.
func (t *trial) checkSurvives() {
	err := t.waitRunning(t.began)
	if err == nil {
		t.Stop()
		ctx, cancel := context.WithTimeout(t.ctx, hangTimeout)
		defer cancel()
		for _, r := range t.Ranks {
			_, e := r.WaitFor(ctx, job.Done)
			err = errors.Join(err, e)
		}
	}
	for _, r := range t.Ranks {
		t.countWrongSums(r)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		t.result.Hangs++
	}
	if err != nil {
		t.result.OtherError = "job did not survive: " + err.Error()
	}
}

// checkAborts checks that every healthy rank fails in time and identifies a valid suspect.
func (t *trial) checkAborts() {
	if t.fault.maySurvive && t.waitRunning(t.began.Add(t.fault.bound)) == nil {
		t.checkSurvives()
		return
	}
	ctx, cancel := context.WithDeadline(t.ctx, t.began.Add(t.fault.bound+hangTimeout))
	defer cancel()
	for _, r := range t.Except(t.faulty...) {
		e, err := r.WaitFor(ctx, job.Failed)
		t.countWrongSums(r)
		if err != nil {
			t.result.Hangs++
			continue
		}
		t.result.recordError(r, e, max(0, e.Time.Sub(t.began)), t.fault.bound, t.validSuspects(r.Number))
		if wantText := t.wantText(r); !strings.Contains(e.Text, wantText) {
			t.result.Unclear = append(t.result.Unclear, fmt.Sprintf("error of %s does not contain %q: %s", r.Name, wantText, e.Text))
		}
	}
	t.resume()
	ctx, cancel = context.WithTimeout(t.ctx, t.fault.bound+hangTimeout)
	defer cancel()
	for _, v := range t.faulty {
		if _, err := t.Ranks[v].Wait(ctx); err != nil {
			t.result.Hangs++
		}
	}
}

// countWrongSums adds the wrong results that r reported to t.result.
func (t *trial) countWrongSums(r *job.Rank) {
	for _, e := range r.Events() {
		if e.Kind == job.WrongResult {
			t.result.WrongSums++
		}
	}
}

// saveLogs writes the ranks' output to files. It returns their directory, or an error message.
func (t *trial) saveLogs() string {
	dir := filepath.Join(*outDir, fmt.Sprint(t.result.Seed))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err.Error()
	}
	if t.Job == nil {
		return ""
	}
	for _, r := range t.Ranks {
		if r == nil {
			continue
		}
		lines, _ := r.Lines()
		file := filepath.Join(dir, fmt.Sprint("rank", r.Number))
		if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
			return err.Error()
		}
	}
	return dir
}
