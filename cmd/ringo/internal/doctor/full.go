package doctor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// In a full run, the process that the launcher has started only supervises. Each path runs in a worker process
// of its own, so that neither a crash nor a call that hangs in a driver affects the later paths, and the
// launcher sees no failure before the report is written. For each path:
//
//  1. Rank 0 waits until all ranks have published the outcome of the previous path, and publishes a plan.
//  2. Every rank starts a worker. The workers join a group that is named after the path, in the same store.
//  3. A rank whose worker ends early says so, because the others may be waiting for it to join.
//  4. Every rank publishes its observations.
const (
	planPrefix  = "doctor/plan/"  // followed by the index of a path; holds a plan
	endedPrefix = "doctor/ended/" // followed by the name of a path and a slash; exists after step 3
)

// errOtherRankFailed is the reason why a rank stops a worker that may be healthy.
var errOtherRankFailed = errors.New("stopped because another rank has failed")

// A Position tells how far a full run has come.
type Position struct {
	Path         string
	Index, Paths int     // the path is number Index, from 0, of Paths
	Done         float64 // the finished part of the path, from 0 to 1
}

// testPaths runs all paths on this rank, for as long as the store responds. Waiting for rank 0 has no other limit,
// and a store that is frozen with that rank lets no key expire.
func (x *exchange) testPaths(ctx context.Context, p *probe) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-x.lease.Expired:
			cancel(errors.New("the store is gone or does not respond"))
		case <-ctx.Done():
		}
	}()

	err := x.followPlans(ctx, p)
	return cmp.Or(context.Cause(ctx), err)
}

func (x *exchange) followPlans(ctx context.Context, p *probe) error {
	for i, d := range dataPaths {
		plan, err := x.agree(ctx, p, i)
		if err != nil {
			return err
		}

		p.update(func(k *Rank) { k.Paths = append(k.Paths, Outcome{Path: d.name}) })
		if err := x.testPath(ctx, p, i, plan); err != nil {
			return err
		}
		if err := x.publish(ctx, p.snapshot()); err != nil {
			return err
		}
	}

	// The time limits for the report must not start while a rank still runs the last path.
	_, err := x.agree(ctx, p, len(dataPaths))
	return err
}

// agree waits until all ranks have finished the earlier paths, and returns the plan of the one with the given
// index. It is empty after the last path.
func (x *exchange) agree(ctx context.Context, p *probe, index int) (plan, error) {
	if p.launch.Rank == 0 {
		if err := x.publishPlan(ctx, p, index); err != nil {
			return plan{}, err
		}
	}
	return x.awaitPlan(ctx, index, p.Timeout)
}

func planKey(index int) string { return planPrefix + strconv.Itoa(index) }

// publishPlan decides on the path with the given index, once the ranks are ready for it.
func (x *exchange) publishPlan(ctx context.Context, p *probe, index int) error {
	r := p.newReport()
	if index == 0 {
		x.awaitArrivals(ctx, r.WorldSize, p.Timeout)
	}

	// This needs no timeout: each rank limits its worker, and the key of a frozen rank expires.
	seen := newRoster(r.WorldSize)
	err := x.watch(ctx, rankPrefix, func(keys map[string]rendezvous.KeyValue) bool {
		r.Ranks = slices.DeleteFunc(seen.update(keys), func(k Rank) bool { return k.Done })
		isBusy := func(k Rank) bool { return !k.Inspected || len(k.Paths) < index }
		return !slices.ContainsFunc(r.Ranks, isBusy)
	})
	if err != nil {
		return err
	}

	var next plan
	if index < len(dataPaths) {
		next = r.planPath(dataPaths[index], p.Config)
		if next.Skip == "" { // a path may take the whole job or the host down
			r.Interrupted = true
			p.Save(r)
		}
	}
	value, err := json.Marshal(next)
	if err != nil {
		return err
	}
	return x.put(ctx, planKey(index), value)
}

// awaitPlan returns the plan of the path with the given index.
func (x *exchange) awaitPlan(ctx context.Context, index int, timeout time.Duration) (plan, error) {
	// Rank 0 may take one timeout to start, and another to wait for a missing rank. It then waits for the steps
	// of inspectDevices on all ranks. Afterward, its first plan shows that it is alive.
	if index == 0 {
		const inspectionSteps = 3
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 2*timeout+inspectionSteps*(timeout+grace))
		defer cancel()
	}

	var value []byte
	err := x.watch(ctx, planPrefix, func(keys map[string]rendezvous.KeyValue) bool {
		value = keys[planKey(index)].Value
		leaderIsGone := index > 0 && len(keys) == 0
		return value != nil || leaderIsGone
	})
	if err != nil {
		return plan{}, fmt.Errorf("wait for rank 0: %w", err)
	}
	if value == nil {
		return plan{}, errors.New("rank 0 has exited")
	}

	var p plan
	err = json.Unmarshal(value, &p)
	return p, err
}

// testPath follows a plan and records the outcome. It returns an error only if the run cannot continue.
func (x *exchange) testPath(ctx context.Context, p *probe, index int, plan plan) error {
	if plan.Skip != "" {
		p.endPath(skipped, plan.Skip)
		return nil
	}

	name := dataPaths[index].name
	endedKey := endedPrefix + name + "/"
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() {
		err := x.watch(running, endedKey, func(keys map[string]rendezvous.KeyValue) bool { return len(keys) > 0 })
		// If the others have timed out because this worker hangs, that shows one grace period later.
		if err == nil && sleep.For(running, 2*grace) {
			stop(errOtherRankFailed)
		}
	}()

	p.showProgress(index, 0)
	defer p.endProgress()
	if name == ncclPath {
		p.runNCCLTests(running, plan)
	} else {
		p.runPath(running, index, plan)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	if k := p.snapshot(); k.outcome(name).End != completed {
		return x.put(ctx, endedKey, nil)
	}
	return nil
}

func (p *probe) showProgress(index int, done float64) {
	if p.launch.Rank == 0 && index != listOnly {
		p.Progress(Position{Path: dataPaths[index].name, Index: index, Paths: len(dataPaths), Done: done})
	}
}

func (p *probe) endProgress() {
	if p.launch.Rank == 0 {
		p.Progress(Position{})
	}
}

// updatePath changes the outcome of the current path.
func (p *probe) updatePath(f func(*Outcome)) {
	p.update(func(k *Rank) { f(&k.Paths[len(k.Paths)-1]) })
}

// endPath records how the current path has ended, unless that is already known.
func (p *probe) endPath(end End, reason string) {
	p.updatePath(func(o *Outcome) {
		if o.End == "" {
			o.End = end
			o.Reason = oneLine(reason)
		}
	})
}
