// Weights has a trainer send its weights to a changing set of inference workers. The processes may start and
// stop in any order, and find the trainer by its label. docs/guides/weights.md explains the design.
//
//	go build ./examples/weights
//	ringo store --listen 127.0.0.1:29000
//	./weights           # any number of times
//	./weights -train
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

const (
	trainerLabel = "trainer"
	workerLabel  = "worker"

	programVersion = "1" // increment it whenever model or round changes
	maxMembers     = 64
	numWeights     = 1000
)

// A model is immutable, so that requests can use it while the next one arrives.
type model struct {
	Step    int
	Weights []float32
}

// A member is the trainer or a worker. It outlives its groups.
type member struct {
	label    string
	interval time.Duration // between two rounds

	current atomic.Pointer[model] // nil until the first model has arrived; a worker answers requests from it
	onModel func(*model)          // called after each change of current
}

func main() {
	address := flag.String("store", "ringo://127.0.0.1:29000", "the `address` of the store")
	job := flag.String("job", "weights", "the `ID` that the trainer and the workers share")
	isTrainer := flag.Bool("train", false, "be the trainer instead of a worker")
	flag.Parse()

	m := &member{label: workerLabel, interval: time.Second}
	if *isTrainer {
		m.label = trainerLabel
	}
	m.onModel = func(next *model) { log.Printf("%s has the weights of step %d", m.label, next.Step) }

	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	log.Fatalf("stopped: %v", m.dialAndRun(ctx, *address, *job))
}

func (m *member) dialAndRun(ctx context.Context, address, job string) error {
	dialing, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	store, err := rendezvous.Dial(dialing, address, rendezvous.ClientConfig{Job: job})
	if err != nil {
		return err
	}
	defer store.Close()

	return m.run(ctx, allreduce.Config{Store: store})
}

// run joins the group in cfg.Store, and takes part in rounds until ctx is done or this member cannot continue.
func (m *member) run(ctx context.Context, cfg allreduce.Config) error {
	cfg.Name = "weights"
	cfg.Rank = allreduce.AutoRank
	cfg.WorldSize = maxMembers
	cfg.MinSize = 1 // whoever comes first starts the group
	cfg.Label = m.label
	cfg.ProgramVersion = programVersion
	cfg.OpTimeout = time.Minute // lets Recover exclude a member that is stuck
	g, err := allreduce.Join(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() {
		// If all members left in good order, later ones would be told that the job has finished.
		g.Abort(errors.New("this member stops"))
		_ = g.Close() // it only repeats the abort
	}()

	ticker := time.NewTicker(m.interval)
	defer ticker.Stop()
	for {
		next, err := m.round(ctx, g)
		if err != nil && ctx.Err() == nil {
			log.Printf("recovering from: %v", err)
			next, err = g.Recover(ctx, err)
		}
		if err != nil {
			return err
		}
		if next != g {
			_ = g.Close() // next has replaced it
			g = next
		}

		select {
		case <-ticker.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// round sends new weights if the group has a trainer, and returns the group for the next round.
func (m *member) round(ctx context.Context, g *allreduce.Group) (*allreduce.Group, error) {
	isTrainer := func(other allreduce.Member) bool { return other.Label == trainerLabel }
	if trainer := slices.IndexFunc(g.Members(), isTrainer); trainer >= 0 {
		if err := m.update(ctx, g, trainer); err != nil {
			return nil, err
		}
	}

	// Without the store nobody can join, but the group still works.
	next, err := g.Grow(ctx)
	if errors.Is(err, allreduce.ErrStoreLost) {
		return g, nil
	}
	return next, err
}

// update replaces the model of every member with the trainer's next one.
func (m *member) update(ctx context.Context, g *allreduce.Group, trainer int) error {
	var next *model
	if g.Rank() == trainer {
		next = train(m.current.Load())
	}
	next, err := allreduce.BroadcastValue(ctx, g, next, trainer)
	if err != nil {
		return err
	}
	m.current.Store(next)

	m.onModel(next)
	return nil
}

// train stands for a step of training. If previous is nil, a real trainer would load its checkpoint.
func train(previous *model) *model {
	next := &model{Step: 1, Weights: make([]float32, numWeights)}
	if previous != nil {
		next.Step = previous.Step + 1
	}

	for i := range next.Weights {
		next.Weights[i] = float32(next.Step + i)
	}
	return next
}
