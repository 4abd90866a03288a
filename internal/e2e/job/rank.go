package job

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// variable has the Plan in a rank's environment.
const variable = "RINGO_TEST_JOB"

// Called reports whether this process is a rank of a test's job.
func Called() bool { return os.Getenv(variable) != "" }

// rank is a process of the job.
type rank struct {
	Plan
	out   *json.Encoder
	stop  atomic.Bool // it has been told to stop, and votes for it in the next step
	spoke time.Time   // when it last said that it runs
}

// errGone ends a rank that has said why.
var errGone = errors.New("the rank has said why it ends")

// Main does what the environment's Plan says, and returns the exit status.
func Main() int {
	r := &rank{out: json.NewEncoder(os.Stdout)}
	if err := json.Unmarshal([]byte(os.Getenv(variable)), &r.Plan); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", variable, err)
		return 2
	}
	r.Plan = r.complete()
	r.listen()
	for range r.Groups {
		if err := r.together(); err != nil {
			return 1
		}
	}
	r.say(Event{Kind: Done})
	return 0
}

// listen does what signals say: to stop with the others after a step, or to use up memory.
func (r *rank) listen() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGUSR1)
	go func() {
		var taken [][]byte
		for s := range signals {
			if s == syscall.SIGTERM {
				r.stop.Store(true)
				continue
			}
			for { // until the system refuses
				b := make([]byte, 1<<20)
				for i := 0; i < len(b); i += 4096 {
					b[i] = 1
				}
				taken = append(taken, b)
			}
		}
	}()
}

func (r *rank) say(e Event) {
	e.Time, e.Process = time.Now(), os.Getpid()
	_ = r.out.Encode(e) // nobody hears a rank whose test has ended
}

// fail says that err ended something, and returns the rank that it names, or -1.
func (r *rank) fail(err error, step int, since time.Time) int {
	culprit := -1
	if e := (*allreduce.RankError)(nil); errors.As(err, &e) {
		culprit = e.Rank
	}
	r.say(Event{Kind: Failed, Text: err.Error(), Culprit: culprit, Step: step, Took: time.Since(since)})
	return culprit
}

// together forms the groups that live at the same time, and works in one after the other.
func (r *rank) together() error {
	var groups []*allreduce.Group
	for i := range r.Together {
		var c allreduce.Config
		if r.Together > 1 {
			c.Name = fmt.Sprint("group", i)
		}
		g, err := r.join(c)
		if err != nil {
			return err
		}
		groups = append(groups, g)
	}
	for _, g := range groups {
		if err := r.train(g); err != nil {
			return err
		}
	}
	return nil
}

func (r *rank) join(c allreduce.Config) (*allreduce.Group, error) {
	c.JoinTimeout, c.OpTimeout, c.PeerTimeout = r.JoinTimeout, r.OpTimeout, r.PeerTimeout
	r.say(Event{Kind: Joining})
	start := time.Now()
	g, err := allreduce.Join(context.Background(), c)
	if err != nil {
		r.fail(err, 0, start)
		return nil, errGone
	}
	r.say(Event{Kind: Joined, Text: g.Info().Transport, Ranks: g.Size(), Took: time.Since(start)})
	return g, nil
}

// train works in g, and in what becomes of it when ranks die and others come in their place.
func (r *rank) train(g *allreduce.Group) error {
	for step := 0; ; {
		next, err := r.work(g, &step)
		start := time.Now()
		if e := g.Close(); e != nil && err == nil && next == nil {
			r.fail(e, step, start)
			return errGone
		}
		if err != nil || next == nil {
			return err
		}
		g = next
	}
}

// work does steps in g. It returns the group in which to go on, or nil after the last step.
func (r *rank) work(g *allreduce.Group, step *int) (next *allreduce.Group, err error) {
	x, err := r.buffer(g)
	if err != nil {
		r.fail(err, *step, time.Now())
		return nil, errGone
	}
	start := time.Now()
	if err := r.catchUp(g, step); err != nil {
		return r.survive(g, x, *step, start, err)
	}
	for *step < r.Steps {
		time.Sleep(r.Pause)
		if *step == 2 {
			time.Sleep(r.Late)
			if r.Dies {
				_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
			}
		}
		r.fill(x, g.Rank(), *step)
		start := time.Now()
		if err := allreduce.AllReduce(context.Background(), g, x, r.operator()); err != nil {
			return r.survive(g, x, *step, start, err)
		}
		if err := r.check(x, g.Size(), *step); err != nil {
			r.say(Event{Kind: Wrong, Text: err.Error(), Step: *step})
			return nil, errGone
		}
		*step++
		if time.Since(r.spoke) > 200*time.Millisecond {
			r.spoke = time.Now()
			r.say(Event{Kind: Running, Step: *step, Ranks: g.Size(), Took: time.Since(start)})
		}
		if !r.Shared && x[len(x)-1] > 0 {
			break
		}
		if next, err := r.grow(g); err != nil {
			return r.survive(g, x, *step, start, err)
		} else if next != g {
			return next, nil
		}
	}
	return nil, nil
}

// catchUp agrees on the step where a group goes on that has lost ranks or has new ones.
func (r *rank) catchUp(g *allreduce.Group, step *int) error {
	if !r.Shrink && !r.Grow {
		return nil
	}
	at := []int64{int64(*step)}
	err := allreduce.AllReduce(context.Background(), g, at, reduce.Max)
	*step = int(at[0])
	return err
}

// grow lets in those who wait, if that is the Plan.
func (r *rank) grow(g *allreduce.Group) (*allreduce.Group, error) {
	if !r.Grow {
		return g, nil
	}
	next, err := g.Grow(context.Background())
	if err == nil && next != g {
		r.say(Event{Kind: Grown, Ranks: next.Size()})
	}
	return next, err
}

// survive says what ended g, and returns the group of those that are left, if the Plan is to go on.
func (r *rank) survive(g *allreduce.Group, x []float32, step int, start time.Time, err error) (*allreduce.Group, error) {
	culprit := r.fail(err, step, start)
	r.watch(x)
	switch {
	case r.Shrink:
		start = time.Now()
		next, err := g.Shrink(context.Background())
		if err != nil {
			r.fail(err, step, start)
			return nil, errGone
		}
		r.say(Event{Kind: Shrunk, Ranks: next.Size(), Took: time.Since(start)})
		return next, nil
	case r.Rejoin && culprit >= 0:
		_ = g.Close() // it is dead already
		c := allreduce.Config{Name: "smaller", Rank: g.Rank(), WorldSize: g.Size() - 1}
		if c.Rank > culprit {
			c.Rank--
		}
		return r.join(c)
	}
	return nil, errGone
}
