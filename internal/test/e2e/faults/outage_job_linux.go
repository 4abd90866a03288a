package faults

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/seccomp"
	"github.com/ringo-ccl/ringo/reduce"
)

// A workerPlan selects the workload of a worker. A harness.Plan decodes as one without Service.
type workerPlan struct {
	harness.Plan
	Service *servicePlan
}

// work is the workload of all oracles.
func work(ctx context.Context, w *harness.Worker, plan workerPlan) error {
	if plan.Service == nil {
		return harness.Train(ctx, w, plan.Plan)
	}
	return serve(ctx, w, plan.Service)
}

// A jobState is what a job is doing during an outage.
type jobState string

const (
	idle         jobState = "idle"
	busy         jobState = "busy"
	largeMessage jobState = "large message"
	splitting    jobState = "in Split"
	idleSubgroup jobState = "idle subgroup"
	closing      jobState = "in Close"
)

// A servicePlan configures serve.
type servicePlan struct {
	State jobState
	// OldKernel refuses the socket option that caps TCP's backoff, which Linux has had since 6.15.
	OldKernel bool
	// Conns is the value of allreduce.Tuning.Conns.
	Conns int
}

const (
	// requestPause keeps many jobs from overloading the machine.
	requestPause = 20 * time.Millisecond
	// largeMessageSize exceeds the socket buffers, in bytes.
	largeMessageSize = 16 << 20
	// receiverDelay lets the window of the receiver of a large message fill up.
	receiverDelay = 500 * time.Millisecond
)

// serve is the workload of the outage oracle. It reports once, stays in the plan's state until Rank.Resume, and
// then checks that all connections and the store still work.
func serve(ctx context.Context, w *harness.Worker, plan *servicePlan) error {
	if plan.OldKernel {
		if err := seccomp.Apply(seccomp.NoBackoffLimit); err != nil {
			return err
		}
	}
	g, err := w.Join(ctx, allreduce.Config{Tuning: allreduce.Tuning{Conns: plan.Conns}})
	if err != nil {
		return err
	}

	s := &service{Worker: w, state: plan.State, world: g, elements: 10_000}
	if plan.Conns > 1 {
		s.elements = 100_000 // enough to use them
	}
	if err := s.run(ctx); err != nil {
		w.ReportFailure(byLaunchRank(err))
		s.subgroup.Close()
		g.Close()
		return err
	}
	return nil
}

// byLaunchRank returns err with the number of the rank that it blames in the job, instead of in a subgroup.
func byLaunchRank(err error) error {
	e, ok := errors.AsType[*allreduce.RankError](err)
	if !ok || e.Rank < 0 {
		return err
	}

	renumbered := *e
	renumbered.Rank = e.LaunchRank
	return &renumbered
}

// service is the state of serve.
type service struct {
	*harness.Worker
	state    jobState
	elements int // of the AllReduce in a request
	world    *allreduce.Group
	subgroup *allreduce.Group // nil unless the state is idleSubgroup
	message  []byte           // likewise for largeMessage
}

func (s *service) run(ctx context.Context) error {
	if err := s.prepare(ctx); err != nil {
		return err
	}
	if err := s.Report(s.state); err != nil {
		return err
	}
	if err := s.awaitResume(ctx); err != nil {
		return err
	}

	if s.state != closing {
		if err := s.exercise(ctx); err != nil {
			return err
		}
	}
	if err := s.subgroup.Close(); err != nil {
		return err
	}
	return s.world.Close()
}

// prepare opens the groups and their connections.
func (s *service) prepare(ctx context.Context) (err error) {
	switch s.state {
	case idleSubgroup:
		s.subgroup, err = reversed(ctx, s.world)
	case largeMessage:
		s.message = make([]byte, largeMessageSize)
	default:
	}
	if err != nil {
		return err
	}
	return s.exercise(ctx)
}

// exercise uses all connections, and needs every rank to have a lease.
func (s *service) exercise(ctx context.Context) error {
	if s.subgroup != nil {
		if err := s.request(ctx, s.subgroup); err != nil {
			return err
		}
	}
	if err := s.request(ctx, s.world); err != nil {
		return err
	}
	_, err := s.world.Agree(ctx, 0)
	return err
}

// awaitResume keeps the rank in its state until Rank.Resume.
func (s *service) awaitResume(ctx context.Context) error {
	resumed, resume := context.WithCancel(ctx)
	go func() {
		s.Pause()
		resume()
	}()

	if s.state == idle || s.state == closing {
		select {
		case <-resumed.Done():
			return nil
		case <-s.world.Done():
			return s.world.Err()
		}
	}

	for stop := []int32{0}; stop[0] == 0; {
		if err := s.step(ctx); err != nil {
			return err
		}
		if paused := sleep.For(resumed, requestPause); !paused {
			stop[0] = 1
		}
		if err := allreduce.AllReduce(ctx, s.world, stop, reduce.Max); err != nil {
			return err
		}
	}
	return nil
}

// step does the work of a state that is not idle.
func (s *service) step(ctx context.Context) error {
	switch s.state {
	case largeMessage:
		return s.passLargeMessage(ctx)
	case splitting:
		return s.useNewSubgroup(ctx)
	default:
		return s.request(ctx, s.world)
	}
}

// passLargeMessage sends from the first rank to the last, as a message and as a broadcast. The receivers are late.
func (s *service) passLargeMessage(ctx context.Context) error {
	g := s.world
	last := g.Size() - 1

	var err error
	switch g.Rank() {
	case 0:
		err = allreduce.Send(ctx, g, s.message, last)
	case last:
		err = allreduce.Recv(ctx, g, s.message, 0)
	}
	if err != nil {
		return err
	}

	if g.Rank() != 0 {
		sleep.For(ctx, receiverDelay)
	}
	if err := allreduce.Broadcast(ctx, g, s.message, 0); err != nil {
		return err
	}
	return s.request(ctx, g)
}

func (s *service) useNewSubgroup(ctx context.Context) error {
	subgroup, err := reversed(ctx, s.world)
	if err != nil {
		return err
	}
	if err := s.request(ctx, subgroup); err != nil {
		subgroup.Close()
		return err
	}
	return subgroup.Close()
}

// reversed returns a subgroup with all ranks of g in reverse order, so that they dial in the other direction.
func reversed(ctx context.Context, g *allreduce.Group) (*allreduce.Group, error) {
	return g.Split(ctx, 0, -g.Rank())
}

// request runs an AllReduce, checks its result, and exchanges a message with every other rank.
func (s *service) request(ctx context.Context, g *allreduce.Group) error {
	x := slices.Repeat([]float32{1}, s.elements)
	if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
		return err
	}
	if want := float32(g.Size()); slices.Min(x) != want || slices.Max(x) != want {
		return fmt.Errorf("the sums range from %v to %v, want %v", slices.Min(x), slices.Max(x), want)
	}

	var messages []allreduce.Request
	for peer := range g.Size() {
		if peer != g.Rank() {
			messages = append(messages, allreduce.SendRequest(x[:1], peer), allreduce.RecvRequest(make([]float32, 1), peer))
		}
	}
	return g.Do(ctx, allreduce.Batch(messages...))
}
