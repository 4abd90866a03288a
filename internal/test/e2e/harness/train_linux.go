package harness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// stepReportInterval is the minimum time between two Stepped events. The first step of a group
	// is always reported.
	stepReportInterval = 100 * time.Millisecond
	// pollInterval is how often a stalled or watching worker checks for a change.
	pollInterval = 50 * time.Millisecond
	// faultyStep is the step before which Plan.Delay and Plan.Crash take effect.
	faultyStep = 2
)

// These errors end Train without an attempt to recover.
var (
	errToldToLeave = errors.New("told to leave")
	errWrongResult = errors.New("wrong result")
)

// Train is the standard workload. It imitates a training loop: it calls AllReduce repeatedly, verifies
// every result, and reacts to failures as the plan says.
func Train(ctx context.Context, w *Worker, plan Plan) error {
	t := &trainer{Worker: w, plan: plan.withDefaults()}
	for range t.plan.Rounds {
		err := t.runRound(ctx)
		if errors.Is(err, errToldToLeave) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// trainer is the state of Train.
type trainer struct {
	*Worker
	plan       Plan
	lastReport time.Time // of the latest Stepped event
}

// runRound joins t.plan.GroupsPerRound groups and then trains with each in turn.
func (t *trainer) runRound(ctx context.Context) error {
	var groups []*allreduce.Group
	for i := range t.plan.GroupsPerRound {
		var c allreduce.Config
		if t.plan.GroupsPerRound > 1 {
			c.Name = fmt.Sprint("group", i)
		}
		g, err := t.join(ctx, c)
		if err != nil {
			return err
		}
		if t.plan.WithoutRankZero {
			g, err = dropRankZero(ctx, g)
			if err != nil {
				return err
			}
			if g == nil { // this is rank 0
				return nil
			}
		}
		groups = append(groups, g)
	}

	for _, g := range groups {
		if err := t.train(ctx, g); err != nil {
			return err
		}
	}
	return nil
}

// dropRankZero closes g and returns a group of its other ranks, or nil on rank 0.
func dropRankZero(ctx context.Context, g *allreduce.Group) (*allreduce.Group, error) {
	color := 0
	if g.Rank() == 0 {
		color = allreduce.NoColor
	}
	others, err := g.Split(ctx, color, g.Rank())
	if err != nil {
		return nil, err
	}
	return others, g.Close()
}

// join calls Join with the plan's timeouts.
func (t *trainer) join(ctx context.Context, c allreduce.Config) (*allreduce.Group, error) {
	c.JoinTimeout = t.plan.JoinTimeout
	c.OpTimeout = t.plan.OpTimeout
	c.PeerTimeout = t.plan.PeerTimeout
	if t.plan.HangInOpen > 0 {
		c.Drivers = allreduce.DefaultDrivers()
		i := slices.IndexFunc(c.Drivers, func(d transport.Driver) bool { return d.Name() == "tcp" })
		c.Drivers[i] = &hangingDriver{Driver: c.Drivers[i], trainer: t}
	}
	return t.Join(ctx, c)
}

// A hangingDriver implements Plan.HangInOpen.
type hangingDriver struct {
	transport.Driver
	trainer *trainer
	opens   atomic.Int64
}

func (d *hangingDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if d.opens.Add(1) == int64(d.trainer.plan.HangInOpen) {
		d.trainer.emit(Event{Kind: Hanging})
		time.Sleep(math.MaxInt64)
	}
	return d.Driver.Open(ctx, id)
}

// train runs steps on g and on the groups that replace it, and closes them.
func (t *trainer) train(ctx context.Context, g *allreduce.Group) error {
	for {
		next, err := t.useGroup(ctx, g)
		if err != nil && t.plan.ExitOnError {
			return err
		}

		closeErr := g.Close()
		if err != nil {
			return err
		}
		if next != nil {
			g = next
			continue
		}

		// Only a group that completed its steps must close cleanly. The others may be aborted.
		if closeErr != nil {
			t.ReportFailure(closeErr)
		}
		return closeErr
	}
}

// useGroup runs steps on g and recovers if one fails. It returns the group that replaces g, or nil after
// the last step.
func (t *trainer) useGroup(ctx context.Context, g *allreduce.Group) (*allreduce.Group, error) {
	buffer, err := newBuffer(g, t.plan)
	if err != nil {
		t.ReportFailure(err)
		return nil, err
	}

	var next *allreduce.Group
	if t.plan.InSubgroup {
		err = t.runStepsInSubgroup(ctx, g, buffer)
	} else {
		next, err = t.runSteps(ctx, g, buffer)
	}
	callFailed := err != nil && !errors.Is(err, errToldToLeave) && !errors.Is(err, errWrongResult)
	if callFailed {
		t.ReportFailure(err)
		t.watch(buffer.elements)
		next, err = t.recoverFrom(ctx, g, err)
	}
	if err != nil {
		return nil, err // the process is about to exit, which frees the buffer
	}

	if err := buffer.free(); err != nil {
		t.ReportFailure(err)
		return nil, err
	}
	return next, nil
}

// runStepsInSubgroup implements Plan.InSubgroup.
func (t *trainer) runStepsInSubgroup(ctx context.Context, g *allreduce.Group, buffer *buffer) error {
	sub, err := g.Split(ctx, 0, g.Rank())
	if err != nil {
		return err
	}

	_, err = t.runSteps(ctx, sub, buffer)
	return cmp.Or(err, sub.Close())
}

// runSteps runs steps on g until the last one, an error or the growth of the group. Only in the last
// case does it return a group.
func (t *trainer) runSteps(ctx context.Context, g *allreduce.Group, buffer *buffer) (*allreduce.Group, error) {
	for step := range t.plan.Steps {
		if t.command.Load().Leave {
			return nil, errToldToLeave
		}
		if step == faultyStep {
			t.injectPlannedFault()
		}

		stop, err := t.step(ctx, g, buffer, step)
		if stop || err != nil {
			return nil, err
		}

		if t.plan.Grow {
			next, err := t.grow(ctx, g)
			if err != nil {
				return nil, err
			}
			if grown := next != g; grown {
				return next, nil
			}
		}

		time.Sleep(t.plan.Pause)
		t.stallIfTold()
	}
	return nil, nil
}

// stallIfTold implements Rank.Stall.
func (t *trainer) stallIfTold() {
	if !t.command.Load().Stall {
		return
	}

	t.emit(Event{Kind: Stalled})
	for t.command.Load().Stall {
		time.Sleep(pollInterval)
	}
}

func (t *trainer) injectPlannedFault() {
	time.Sleep(t.plan.Delay)
	if t.plan.Crash {
		Crash()
	}
}

// step runs and verifies one AllReduce. It reports whether any rank has been told to stop.
func (t *trainer) step(ctx context.Context, g *allreduce.Group, buffer *buffer, step int) (stop bool, err error) {
	x := buffer.fill(step, t.command.Load().Stop)
	if err := allreduce.AllReduce(ctx, g, x, buffer.operator()); err != nil {
		return false, err
	}
	stop, err = buffer.verify(x, step)
	if err != nil {
		return false, t.wrongResult("step %d: %v", step, err)
	}

	if step == 0 || time.Since(t.lastReport) >= stepReportInterval {
		t.lastReport = time.Now()
		t.emit(Event{Kind: Stepped, Generation: g.Generation()})
	}
	return stop, nil
}

// wrongResult emits a WrongResult event and returns the error that ends the workload.
func (t *trainer) wrongResult(format string, args ...any) error {
	text := fmt.Sprintf(format, args...)
	t.emit(Event{Kind: WrongResult, Text: text})
	return fmt.Errorf("%w: %s", errWrongResult, text)
}

// watch fills x with a sentinel and emits Overwritten if it changes within t.plan.Watch.
func (t *trainer) watch(x []float32) {
	if t.plan.Watch == 0 {
		return
	}

	const sentinel = -5 // no input or result is negative
	for i := range x {
		x[i] = sentinel
	}
	t.emit(Event{Kind: Watching})

	deadline := time.Now().Add(t.plan.Watch)
	for time.Now().Before(deadline) {
		i := slices.IndexFunc(x, func(value float32) bool { return value != sentinel })
		if i >= 0 {
			t.emit(Event{Kind: Overwritten, Text: fmt.Sprintf("element %d became %v", i, x[i])})
			return
		}
		time.Sleep(pollInterval)
	}
}

// recoverFrom returns a group of the survivors after a step on g has failed with cause. If the plan
// does not provide for that, it returns cause.
func (t *trainer) recoverFrom(ctx context.Context, g *allreduce.Group, cause error) (*allreduce.Group, error) {
	blamed := blamedRank(cause)
	stuck := errors.Is(cause, allreduce.ErrTimeout) && blamed != NoRank

	switch {
	case t.plan.Rejoin && blamed != NoRank:
		return t.rejoin(ctx, g, blamed)
	case !t.plan.Shrink:
		return nil, cause
	case stuck:
		// The rank is alive, so Agree would wait for it.
		return t.shrink(ctx, g, cause)
	}

	if t.shouldAgree(g) {
		if err := t.agree(ctx, g); err != nil {
			return nil, err
		}
	}
	return t.shrink(ctx, g, cause)
}

// rejoin joins a new group that has the ranks of g except failed.
func (t *trainer) rejoin(ctx context.Context, g *allreduce.Group, failed int) (*allreduce.Group, error) {
	_ = g.Close() // already aborted; train closes it again and ignores that error too

	c := allreduce.Config{Name: "smaller", Rank: g.Rank(), WorldSize: g.Size() - 1}
	if c.Rank > failed {
		c.Rank-- // close the gap
	}
	return t.join(ctx, c)
}

// shouldAgree reports whether to call Agree before Shrink. If the plan asks for Agree, it is still skipped
// in every third generation, so that both sequences occur, unless this rank is to crash in it.
func (t *trainer) shouldAgree(g *allreduce.Group) bool {
	if !t.plan.Agree {
		return false
	}
	return g.Generation()%3 != 0 || t.command.Load().CrashIn == InAgree
}

// agree clears this rank's bit in an agreement. The test can compare the results of all ranks.
func (t *trainer) agree(ctx context.Context, g *allreduce.Group) error {
	crash := t.armCrash(InAgree)
	defer crash.now() // an armed crash also happens if Agree returns before the timer fires

	ownBit := uint64(1) << g.Rank()
	flags, err := g.Agree(ctx, ^ownBit)
	if err != nil {
		t.ReportFailure(err)
		return err
	}

	cleared := ^flags
	includesThisRank := cleared&ownBit != 0
	includesNonMember := cleared>>g.Size() != 0
	if !includesThisRank || includesNonMember {
		return t.wrongResult("Agree returned %#x on rank %d of %d", flags, g.Rank(), g.Size())
	}
	t.emit(Event{Kind: Agreed, Generation: g.Generation(), Flags: flags})
	return nil
}

// shrink calls Recover. So that both calls are tested, and also together, every third rank calls Shrink instead, unless
// a rank is stuck.
func (t *trainer) shrink(ctx context.Context, g *allreduce.Group, cause error) (next *allreduce.Group, err error) {
	start := time.Now()
	crash := t.armCrash(InShrink)
	if g.Rank()%3 == 2 && !errors.Is(cause, allreduce.ErrTimeout) {
		next, err = g.Shrink(ctx)
	} else {
		next, err = g.Recover(ctx, cause)
	}
	crash.now()
	if err != nil {
		t.ReportFailure(err)
		return nil, err
	}

	t.emitGroup(Shrunk, next, start)
	return next, t.verifyLost(g, next)
}

// grow returns a larger group, or g if no rank is waiting to join.
func (t *trainer) grow(ctx context.Context, g *allreduce.Group) (*allreduce.Group, error) {
	start := time.Now()
	crash := t.armCrash(InGrow)
	next, err := g.Grow(ctx)
	if next == g {
		crash.cancel() // save it for a call that changes the group
		return g, nil
	}
	crash.now()
	if err != nil {
		return nil, err // useGroup emits Failed and recovers, as for a step
	}

	t.emitGroup(Grown, next, start)
	return next, t.verifyLost(g, next)
}

// verifyLost checks that next.Lost lists exactly the members of previous that are not in next.
func (t *trainer) verifyLost(previous, next *allreduce.Group) error {
	ids := memberIDs(next)
	want := slices.DeleteFunc(previous.Members(), func(m allreduce.Member) bool {
		return slices.Contains(ids, m.ID)
	})
	if !slices.Equal(next.Lost(), want) {
		return t.wrongResult("Lost() = %v, want %v", next.Lost(), want)
	}
	return nil
}

// armCrash implements Rank.CrashIn for a call that is about to start.
func (t *trainer) armCrash(call Call) pendingCrash {
	c := t.command.Load()
	if c.CrashIn != call {
		return pendingCrash{}
	}
	return pendingCrash{time.AfterFunc(c.CrashDelay, Crash)}
}

// A pendingCrash kills the process when its timer fires. The zero value does nothing.
type pendingCrash struct {
	timer *time.Timer
}

// now crashes without waiting for the timer.
func (c pendingCrash) now() {
	if c.timer != nil {
		Crash()
	}
}

func (c pendingCrash) cancel() {
	if c.timer != nil {
		c.timer.Stop()
	}
}
