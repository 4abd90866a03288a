// Package worker implements a rank of the fault campaign: a mostly idle training loop that verifies
// its results and recovers from every error. It reads commands from stdin and writes events to stdout,
// both as JSON lines.
package worker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// pause is the time between steps.
const pause = 100 * time.Millisecond

// A Command tells a worker to misbehave. It replaces the previous command.
type Command struct {
	Leave bool // close the group and exit
	Stall bool // call no collectives
	// CrashIn is "Shrink", "Grow" or "Agree". The worker kills itself once such a call has run for
	// Delay, or else when the call has taken effect.
	CrashIn string
	Delay   time.Duration
}

// Kind is the type of an Event.
type Kind string

// Event kinds.
const (
	Joining Kind = "joining" // about to call Join
	Entered Kind = "entered" // Join, Shrink or Grow returned a new group
	Stepped Kind = "stepped" // AllReduce succeeded
	Agreed  Kind = "agreed"  // Agree succeeded; it is called at most once per generation
	Aborted Kind = "aborted" // a step failed, and recovery begins
	Wrong   Kind = "wrong"   // a result failed verification
	Evicted Kind = "evicted" // exiting with ErrEvicted
	Failed  Kind = "failed"  // exiting with another error
	Left    Kind = "left"    // exiting on command
)

// An Event is a report from a worker.
type Event struct {
	Time       time.Time
	Kind       Kind
	PID        int
	Generation int      `json:",omitempty"`
	ID         string   `json:",omitempty"` // in Entered
	Members    []string `json:",omitempty"` // in Entered
	Flags      uint64   `json:",omitempty"` // in Agreed
	Text       string   `json:",omitempty"`
}

type worker struct {
	g       *allreduce.Group
	command atomic.Pointer[Command]
}

// Main runs a worker and returns the exit status.
func Main() int {
	var w worker
	w.command.Store(&Command{})
	go w.readCommands()
	switch err := w.run(context.Background()); {
	case err == nil:
		w.emit(Event{Kind: Left})
		return 0
	case errors.Is(err, allreduce.ErrEvicted):
		w.emit(Event{Kind: Evicted, Text: err.Error()})
	default:
		w.emit(Event{Kind: Failed, Text: err.Error()})
	}
	return 1
}

func (w *worker) readCommands() {
	for in := json.NewDecoder(os.Stdin); ; {
		var c Command
		if in.Decode(&c) != nil {
			return
		}
		w.command.Store(&c)
	}
}

func (w *worker) emit(e Event) {
	if e.Time, e.PID = time.Now(), os.Getpid(); w.g != nil {
		e.Generation = w.g.Generation()
	}
	_ = json.NewEncoder(os.Stdout).Encode(e) // fails only if the campaign has exited
}

func (w *worker) run(ctx context.Context) error {
	w.emit(Event{Kind: Joining})
	next, err := allreduce.Join(ctx, allreduce.Config{})
	for next != nil {
		w.enter(next)
		if next, err = w.train(ctx); err != nil {
			next, err = w.recoverFrom(ctx, err)
		}
		w.g.Close()
	}
	return err
}

// enter switches to g and verifies its list of lost members.
func (w *worker) enter(g *allreduce.Group) {
	var ids []string
	for _, m := range g.Members() {
		ids = append(ids, m.ID)
	}
	if w.g != nil {
		want := slices.DeleteFunc(w.g.Members(), func(m allreduce.Member) bool { return slices.Contains(ids, m.ID) })
		if !slices.Equal(g.Lost(), want) {
			w.emit(Event{Kind: Wrong, Text: fmt.Sprintf("Lost() = %v, want %v", g.Lost(), want)})
		}
	}
	w.g = g
	w.emit(Event{Kind: Entered, ID: g.MemberID(), Members: ids})
}

// train runs steps until the group grows or fails. It returns nil, nil if the worker must leave.
func (w *worker) train(ctx context.Context) (*allreduce.Group, error) {
	for step := 0; !w.command.Load().Leave; step++ {
		if err := w.step(ctx, step); err != nil {
			return nil, err
		}
		returned := w.armCrash("Grow")
		next, err := w.g.Grow(ctx)
		if returned(next != w.g); next != w.g {
			return next, err
		}
		for time.Sleep(pause); w.command.Load().Stall; {
			time.Sleep(pause)
		}
	}
	return nil, nil
}

// step sums inputs that are unique to the member, the generation and the step.
func (w *worker) step(ctx context.Context, step int) error {
	input := func(id string) int64 { return int64(crc32.ChecksumIEEE(fmt.Append(nil, id, w.g.Generation(), step))) }
	own, sum := input(w.g.MemberID()), int64(0)
	for _, m := range w.g.Members() {
		sum += input(m.ID)
	}
	x := make([]int64, []int{10, 1000, 10, 20_000}[step%4])
	for i := range x {
		x[i] = own * int64(i+1)
	}
	if err := allreduce.AllReduce(ctx, w.g, x, reduce.Sum); err != nil {
		return err
	}
	for i, got := range x {
		if want := sum * int64(i+1); got != want {
			w.emit(Event{Kind: Wrong, Text: fmt.Sprintf("step %d: element %d is %d, want %d", step, i, got, want)})
			break
		}
	}
	w.emit(Event{Kind: Stepped})
	return nil
}

// recoverFrom shrinks the group. In two generations out of three, it first calls Agree.
func (w *worker) recoverFrom(ctx context.Context, err error) (*allreduce.Group, error) {
	w.emit(Event{Kind: Aborted, Text: err.Error()})
	var stuck []int
	if e := (*allreduce.RankError)(nil); errors.Is(err, allreduce.ErrTimeout) && errors.As(err, &e) && e.Rank >= 0 {
		stuck = []int{e.Rank}
	} else if w.g.Generation()%3 != 0 || w.command.Load().CrashIn == "Agree" {
		if err := w.agree(ctx); err != nil {
			return nil, err
		}
	}
	defer w.armCrash("Shrink")(true)
	return w.g.Shrink(ctx, stuck...)
}

// agree clears this rank's bit in an agreement.
func (w *worker) agree(ctx context.Context) error {
	defer w.armCrash("Agree")(true)
	own := uint64(1) << w.g.Rank()
	flags, err := w.g.Agree(ctx, ^own)
	if err != nil {
		return err
	}
	if flags&own != 0 || ^flags>>w.g.Size() != 0 {
		w.emit(Event{Kind: Wrong, Text: fmt.Sprintf("Agree returned %#x on rank %d of %d", flags, w.g.Rank(), w.g.Size())})
	}
	w.emit(Event{Kind: Agreed, Flags: flags})
	return nil
}

// armCrash implements Command.CrashIn for a call that is about to start.
func (w *worker) armCrash(call string) (returned func(tookEffect bool)) {
	c := w.command.Load()
	if c.CrashIn != call {
		return func(bool) {}
	}
	crash := func() { _ = syscall.Kill(os.Getpid(), syscall.SIGKILL) }
	timer := time.AfterFunc(c.Delay, crash)
	return func(tookEffect bool) {
		if timer.Stop(); tookEffect {
			crash()
		}
	}
}
