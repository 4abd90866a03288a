package gomlx_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/optimizer"
	"github.com/gomlx/gomlx/ml/train/optimizer/cosineschedule"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
)

// An endless function trains until the job or tick, which it calls after each update, returns an error.
type endless func(backend compute.Backend, tick func() error) ([]*program, error)

// ticking makes the loop of p call tick.
func ticking(p *program, tick func() error) *program {
	p.OnStep("tick", 2, func(loop *train.Loop, _ []*tensors.Tensor) error {
		if (loop.LoopStep+1)%max(loop.Trainer.NumAccumulatingSteps(), 1) != 0 {
			return nil
		}
		return tick()
	})
	return p
}

// resumePair is resumeProgram for two programs, each with its own store.
func resumePair(backend compute.Backend, o options, more ...any) ([]*program, error) {
	store := newStore(backend)
	first, err := resumeProgram(backend, o, append(more, store)...)
	if err != nil {
		return nil, err
	}
	return []*program{first, newProgramIn(backend, store, o)}, nil
}

// A fault is what happens to a job of three ranks.
type fault struct {
	victim, crashAt int // the victim crashes at that operation, unless it is 0
	replace         bool
	spare           bool // takes the victim's place
}

// A scenario runs a program under a fault, and compares the final variables of all ranks with those
// of GoMLX alone after the same number of updates. That number varies, because it depends on when the
// replacement arrives.
type scenario struct {
	fault
	program endless
	cluster *allreducetest.Cluster

	joinOnce sync.Once
	results  results[outcome]
}

type outcome struct {
	updates  int
	programs []*program
}

const (
	joinAt    = 9 // the step at which the replacement starts
	overlap   = 6 // the steps that the original ranks stay for once it has joined
	aftermath = 7 // the steps that it then makes alone

	processes = 4 // the original ranks and the replacement

	// recoveryTolerance allows for the rounding errors of many steps.
	recoveryTolerance = 1e-7
)

// play runs a program under a fault.
func play(t *testing.T, f fault, program endless) *scenario {
	s := &scenario{fault: f, program: program}
	if f.crashAt > 0 {
		s.cluster = newCluster(t, allreducetest.FailRank(f.victim, f.crashAt))
	} else {
		s.cluster = newCluster(t)
	}

	if f.spare {
		s.cluster.Run(4, s.rank)
	} else {
		s.cluster.Run(3, s.rank)
	}
	require.NotEmpty(t, s.results.all)
	return s
}

// runScenario runs a program under a fault. A program that takes a replacement must also survive the loss of all
// ranks, and a stop.
func runScenario(t *testing.T, f fault, program endless) {
	s := play(t, f, program)
	if f.replace && !testing.Short() {
		s.relaunch(t, func(job *ddp.Job) { job.Abort(errKilled) })
		s.relaunch(t, (*ddp.Job).Stop)
	}

	references := map[int]outcome{}
	for _, got := range s.results.all {
		if _, found := references[got.updates]; !found {
			references[got.updates] = s.alone(got.updates)
		}
		for i, want := range references[got.updates].programs {
			assertSame(t, want, got.programs[i], recoveryTolerance)
		}
	}
}

func (s *scenario) rank(ctx context.Context, group allreduce.Config) error {
	c := strict
	c.Group = group
	if s.spare {
		c.Group.Spares = 1
	}
	b, err := gomlx.Join(ctx, plainBackend(), c)
	if err != nil {
		return err
	}
	defer b.Close()

	job := b.Job()
	joinedAt := 0
	programs, err := s.program(b, func() error {
		if joinedAt == 0 && adapter.Of(job).Admissions() > 0 {
			joinedAt = job.Step()
		}

		// In the end, the replacement must have all of the state by itself.
		switch step := job.Step(); {
		case joinedAt > 0 && job.JoinedAt() == 0 && step >= joinedAt+overlap:
			job.Leave()
		case joinedAt > 0 && step >= joinedAt+overlap+aftermath:
			job.Stop()
		case step >= joinAt && s.replace:
			s.joinOnce.Do(func() { s.cluster.Start(3, 4, s.rank) })
		case step >= joinAt+overlap && !s.spare:
			job.Stop()
		}
		return nil
	})

	switch {
	case errors.Is(err, ddp.ErrLeft):
		return nil
	case !errors.Is(err, ddp.ErrStopped):
		return err
	}
	s.results.add(outcome{updates: job.Step(), programs: programs})
	return nil
}

var errKilled = errors.New("killed")

// A restart gives checkpoints to the program of one rank, which has none of its own.
type restart struct {
	dir   string
	saved *checkpoint.Handler
}

// restarts holds a *restart for some backends; see resume.
var restarts sync.Map

// attach returns a handler for the first store among the arguments of Resume.
func (r *restart) attach(declared []any) *checkpoint.Handler {
	for _, x := range declared {
		if store, ok := x.(*model.Store); ok && r.saved == nil {
			r.saved = handlerIn(r.dir, store)
		}
	}
	return r.saved
}

// relaunch interrupts three ranks some steps after a checkpoint, and continues on two.
func (s *scenario) relaunch(t *testing.T, interrupt func(*ddp.Job)) {
	dir := t.TempDir()
	launch := func(ranks int, tick func(b *gomlx.Backend, saved *checkpoint.Handler, steps int) error) {
		newCluster(t).Run(ranks, onBackend(strict, func(b *gomlx.Backend) {
			r := &restart{dir: dir}
			restarts.Store(b, r)
			defer restarts.Delete(b)

			steps := 0
			programs, err := s.program(b, func() error {
				steps++
				return tick(b, r.saved, steps)
			})
			if ranks == 2 && assert.ErrorIs(t, err, ddp.ErrStopped) {
				assert.Greater(t, b.Job().Step(), steps, "the job has started anew")
				for _, p := range programs[1:] {
					clear(p.metrics) // the state has the moving averages of the interrupted call only
				}
				s.results.add(outcome{updates: b.Job().Step(), programs: programs})
			}
		}))
	}

	launch(3, func(b *gomlx.Backend, saved *checkpoint.Handler, steps int) error {
		if steps == joinAt {
			return b.SaveOnStepFn(saved)(nil, nil)
		}
		if steps >= joinAt+overlap && must(saved.HasCheckpoints()) {
			interrupt(b.Job())
		}
		return nil
	})
	launch(2, func(b *gomlx.Backend, _ *checkpoint.Handler, steps int) error {
		if steps == aftermath {
			b.Job().Stop()
		}
		return nil
	})
}

// alone runs the program without Ringo.
func (s *scenario) alone(updates int) outcome {
	programs, err := s.program(plainBackend(), func() error {
		if updates--; updates == 0 {
			return ddp.ErrStopped
		}
		return nil
	})
	if !errors.Is(err, ddp.ErrStopped) {
		panic(err)
	}
	return outcome{programs: programs}
}

const forever = 1_000_000

// A feed trains a program without end, on the same data with and without Ringo. Its batches have five rows, and
// an epoch ends with one of two. The exception is Concat, which needs Ringo. epoch is a declared value.
type feed func(p *program, load gomlx.LoadFunc, epoch *int, tick func() error) error

// run trains a new program.
func (f feed) run(backend compute.Backend, o options, tick func() error) ([]*program, error) {
	var epoch int
	p, err := resumeProgram(backend, o, &epoch)
	if err != nil {
		return nil, err
	}
	return []*program{p}, f(ticking(p, tick), o.load, &epoch, tick)
}

// with returns the endless function for the given options.
func (f feed) with(o options) endless {
	return func(backend compute.Backend, tick func() error) ([]*program, error) { return f.run(backend, o, tick) }
}

var feeds = map[string]feed{
	"Shard": func(p *program, load gomlx.LoadFunc, _ *int, _ func() error) error {
		_, err := p.RunSteps(p.shard(samples{batch: 5, load: load}), forever)
		return err
	},

	"shuffled epochs": func(p *program, load gomlx.LoadFunc, _ *int, _ func() error) error {
		d := must(dataset.InMemory(p.Trainer.Backend(), samples{batch: 17, end: 17, load: load}, true))
		_, err := p.RunEpochs(p.shuffle(d.BatchSize(5, false)), forever)
		return err
	},

	"one run per epoch": func(p *program, load gomlx.LoadFunc, epoch *int, _ func() error) (err error) {
		for ; err == nil; *epoch++ {
			first := 17 * *epoch
			_, err = p.RunEpochs(p.shard(samples{batch: 5, first: first, end: first + 17, load: load}), 1)
		}
		return err
	},

	"Sample": func(p *program, load gomlx.LoadFunc, _ *int, _ func() error) error {
		_, err := p.RunSteps(p.sample(must(ddp.NewSampler(17, 5, 1)), load), forever)
		return err
	},

	"Concat": func(p *program, load gomlx.LoadFunc, _ *int, _ func() error) error {
		own := ownSamples(processOf(p.ringo))
		own.load = load
		_, err := p.RunSteps(p.concat(own), forever)
		return err
	},

	"TrainStep": func(p *program, load gomlx.LoadFunc, _ *int, tick func() error) error {
		for step := int(p.Trainer.GlobalStep()); ; step++ {
			if err := p.next(); err != nil {
				return err
			}
			for micro := range max(p.Trainer.NumAccumulatingSteps(), 1) {
				if err := p.trainOn(must(load(span(10*step+micro, 5-step%2*3)))); err != nil {
					return err
				}
			}
			if err := tick(); err != nil {
				return err
			}
		}
	},
}

var combinations = flag.Int("combinations", byBackend(30, 5), "number of cases of TestCombinations")

// TestCombinations draws a model, a way to feed it, accumulation and a fault. The first 6 cases
// try each feed with a crash and a replacement, and the first 24 each pair of a feed and a kind of fault.
// The next 24 repeat that with KeepLocal.
func TestCombinations(t *testing.T) {
	testenv.Long(t)
	random := testenv.Rand(t)
	localModels := []string{"dense", "plain batch normalization", "moving average", "maximum over the batch", "embedding"}
	allModels := append([]string{"dropout and noise", "masked and weighted loss", "contrastive"}, localModels...)

	// XLA's cases end before Concat, for which it compiles anew with each change of the batch size.
	feedNames := slices.Sorted(maps.Keys(feeds))
	slices.Reverse(feedNames)

	for i := range *combinations {
		feedName := feedNames[i%len(feedNames)]
		kind := i / len(feedNames)
		keepLocal := kind&4 != 0

		models, update := allModels, momentum
		if keepLocal {
			models, update = localModels, linear
		}
		modelName := models[random.IntN(len(models))]

		o := modelCases[modelName].options
		if holdsTables := feedName != "shuffled epochs"; holdsTables && random.IntN(4) == 0 {
			modelName = []string{"lookup", "adjacency", "class weights"}[random.IntN(3)]
			o = inputCases[modelName]
		}
		o.optimizer = update
		o.keepLocal = keepLocal
		o.accumulate = 2 * random.IntN(2)
		if o.load == nil {
			o.load = load
		}

		// The crash comes after the first step, until which only rank 0 has the reference's weights.
		f := fault{victim: random.IntN(3), replace: kind&1 == 0}
		if kind&2 == 0 {
			f.crashAt = 35 + random.IntN(25)
		}

		name := fmt.Sprintf("%s/%s/keepLocal=%t/accumulate=%d/%+v", modelName, feedName, keepLocal, o.accumulate, f)
		t.Run(name, func(t *testing.T) {
			if dependsOnRanks := keepLocal || feedName == "Concat"; dependsOnRanks {
				r := &replay{options: o, feedName: feedName}
				r.check(t, f, play(t, f, r.program).results.all)
				return
			}

			runScenario(t, f, feeds[feedName].with(o))
		})
	}
}

// momentum is an optimizer with state that does not amplify rounding errors, however long a test runs.
func momentum() optimizer.Interface { return optimizer.Adam().LearningRate(0.001).Epsilon(0.1).Done() }

// A step with batch normalization has several collectives. The survivors repeat it wherever it fails.
func TestCrashAtEachOperationOfAStep(t *testing.T) {
	o := modelCases["plain batch normalization"].options
	o.optimizer = momentum
	o.load = load

	for operation := 40; operation < 52; operation++ {
		t.Run(fmt.Sprint(operation), func(t *testing.T) {
			runScenario(t, fault{victim: operation % 3, crashAt: operation, replace: operation == 40}, feeds["Sample"].with(o))
		})
	}
}

func TestSpare(t *testing.T) {
	skipOnXLA(t)
	o := options{optimizer: momentum, load: load}
	for i, name := range []string{"Shard", "shuffled epochs", "one run per epoch", "Sample", "TrainStep"} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, fault{victim: i % 3, crashAt: 40 + i, spare: true}, feeds[name].with(o))
		})
	}
}

func TestReplacementReceivesAllState(t *testing.T) {
	testenv.Long(t)
	for name, program := range map[string]endless{
		"second optimizer": func(backend compute.Backend, tick func() error) ([]*program, error) {
			first := must(resumeProgram(backend, options{optimizer: momentum}))
			second := newProgramIn(backend, first.Trainer.Store(), options{optimizer: func() optimizer.Interface {
				return optimizer.Adam().Scope("second").LearningRate(0.001).Epsilon(0.1).Done()
			}})
			return []*program{first}, alternate(first, second, tick)
		},

		"second store": func(backend compute.Backend, tick func() error) ([]*program, error) {
			pair := must(resumePair(backend, options{optimizer: momentum}))
			return pair, alternate(pair[0], pair[1], tick)
		},

		"teacher of an earlier stage": func(backend compute.Backend, tick func() error) (pair []*program, err error) {
			var stage int
			pair = must(resumePair(backend, options{optimizer: momentum}, &stage))
			teacher, student := ticking(pair[0], tick), ticking(pair[1], tick)
			if stage == 0 {
				_, err = teacher.RunSteps(teacher.shard(samples{batch: 5}), 2)
				stage++
			}
			if err == nil {
				_, err = student.RunSteps(student.shard(samples{batch: 5}), forever)
			}
			return pair, err
		},

		"two loops and a map": func(backend compute.Backend, tick func() error) (pair []*program, err error) {
			counters := map[string]int{"round": 0, "a": 1, "b": 2, "c": 3}
			pair = must(resumePair(backend, options{optimizer: momentum}, &counters))
			first, second := ticking(pair[0], tick), ticking(pair[1], tick)

			shuffled := first.shuffle(inMemory(backend, 0))
			sampled := second.sample(must(ddp.NewSampler(17, 4, 1)), load)
			for ; err == nil; counters["round"]++ {
				if _, err = first.RunEpochs(shuffled, 1); err == nil {
					_, err = second.RunSteps(sampled, 2)
				}
			}
			return pair, err
		},

		"evaluation before each run": func(backend compute.Backend, tick func() error) (_ []*program, err error) {
			var epoch int
			p := ticking(must(resumeProgram(backend, options{optimizer: momentum}, &epoch)), tick)
			var validation train.Dataset = samples{batch: 4, end: 8}
			if p.ringo != nil {
				validation = p.ringo.ShardEval(p.Trainer, validation)
			}

			for ; err == nil; epoch++ {
				if _, err = p.Trainer.Eval(validation); err == nil {
					_, err = p.RunEpochs(p.shard(samples{batch: 4, end: 8}), 1)
				}
			}
			return []*program{p}, err
		},

		"unfreezing and a changed hyperparameter": func(backend compute.Backend, tick func() error) ([]*program, error) {
			o := middle(func(scope *model.Scope, x *graph.Node) *graph.Node {
				return graph.MulScalar(x, model.GetParamOr(scope, "gain", 1.0))
			})
			o.optimizer = momentum
			p := must(resumeProgram(backend, o))
			biases := p.Trainer.Store().VariableWithValue("/first/dense/biases", make([]float64, features)).SetTrainable(false)
			p.afterStep(func() {
				if p.LoopStep == 3 {
					biases.SetTrainable(true)
					p.Trainer.Store().SetParam("/gain", 2.0)
					p.Trainer.ResetComputationGraphs()
				}
			})
			_, err := ticking(p, tick).RunSteps(p.shard(samples{batch: 5}), forever)
			return []*program{p}, err
		},

		// The schedule depends on the last step, which RunEpochs estimates after each epoch.
		"learning rate schedule": func(backend compute.Backend, tick func() error) ([]*program, error) {
			o := middle(func(scope *model.Scope, x *graph.Node) *graph.Node {
				cosineschedule.New(scope.Store().RootScope(), x.Graph(), x.DType()).LearningRate(0.001).NumCycles(1000).Done()
				return x
			})
			o.optimizer = momentum
			p := ticking(must(resumeProgram(backend, o)), tick)
			_, err := p.RunEpochs(p.shard(samples{batch: 5, end: 35}), 10_000)
			return []*program{p}, err
		},
	} {
		t.Run(name, func(t *testing.T) { runScenario(t, fault{replace: true}, program) })
	}
}

// RunEpochs extrapolates its last step from the batches that it has seen in the previous epoch. A rank
// that joins in the middle of one must still follow the same learning rate schedule.
func TestJoiningMidEpochKeepsLastStep(t *testing.T) {
	skipOnXLA(t)
	const (
		batches   = 4 // per epoch
		epochs    = 4
		replaceAt = batches + 1
	)
	o := middle(func(scope *model.Scope, x *graph.Node) *graph.Node {
		cosineschedule.New(scope.Store().RootScope(), x.Graph(), x.DType()).LearningRate(0.001).NumCycles(1).Done()
		return x
	})
	o.optimizer = momentum
	data := samples{batch: 5, end: 5 * batches}
	want := newProgram(plainBackend(), o)
	must(want.RunEpochs(data, epochs))

	// MinSize makes rank 0 wait for the replacement, which therefore joins at a known step.
	cluster := newCluster(t, allreducetest.Configure(func(c *allreduce.Config) { c.MinSize = 2 }))
	var finished results[*program]
	var rank rankFunc
	rank = onBackend(strict, func(b *gomlx.Backend) {
		p := must(resumeProgram(b, o))
		p.afterStep(func() {
			if job := b.Job(); job.Step() == replaceAt && job.Rank() == 1 {
				job.Leave()
			}
		})

		_, err := p.RunEpochs(p.shard(data), epochs)
		if errors.Is(err, ddp.ErrLeft) {
			cluster.Start(2, 3, rank)
			return
		}
		if assert.NoError(t, err) {
			finished.add(p)
		}
	})
	cluster.Run(2, rank)

	require.Len(t, finished.all, 2)
	for _, got := range finished.all {
		assertSame(t, want, got, recoveryTolerance)
	}
}

// alternate trains first in every iteration, and second whenever first's global step is odd.
func alternate(first, second *program, tick func() error) error {
	step := func(p *program) error {
		if err := p.trainStep(span(int(first.Trainer.GlobalStep()), 5)); err != nil {
			return err
		}
		return tick()
	}

	for {
		if err := first.next(); err != nil {
			return err
		}
		if err := step(first); err != nil {
			return err
		}
		if first.Trainer.GlobalStep()%2 == 0 {
			continue
		}

		if err := step(second); err != nil {
			return err
		}
	}
}

// The ranks have different seeds, and one of them crashes.
func TestShuffledEpochsThroughFailure(t *testing.T) {
	const n, batch, epochs = 45, 8, 4
	newCluster(t, allreducetest.FailRank(0, 55)).Run(3, func(ctx context.Context, group allreduce.Config) error {
		b := must(gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group}))
		defer b.Close()

		p, visits := newVisitCounter(b, n)
		if _, err := p.RunEpochs(p.shard(shuffledIndices(t, b, n, batch)), epochs); err != nil {
			return err
		}
		assert.Equal(t, slices.Repeat([]float64{epochs}, n), visits())
		return nil
	})
}

// The survivors train on each of their own samples once, wherever the crash comes, and one of them warns.
func TestConcatThroughFailure(t *testing.T) {
	const perRank = 30
	for operation := 30; operation < 38; operation++ {
		var log jobLog
		newCluster(t, allreducetest.FailRank(1, operation), log.option()).Run(3, func(ctx context.Context, group allreduce.Config) error {
			b := must(gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group}))
			defer b.Close()

			p, visits := newVisitCounter(b, 3*perRank)
			own := samples{batch: 3, first: group.Rank * perRank, end: (group.Rank + 1) * perRank, load: loadIndices}
			if _, err := p.RunEpochs(p.concat(own), 1); err != nil {
				return err
			}

			want := slices.Repeat([]float64{1}, 3*perRank)
			firstLost := slices.Index(visits(), 0)
			require.Greater(t, firstLost, perRank)
			clear(want[firstLost : 2*perRank])
			assert.Equal(t, want, visits())
			return nil
		})

		warnings := log.containing("is missing from training")
		require.Len(t, warnings, 1)
		assert.Regexp(t, `level=WARN .* dataset=test step=\d+ ranks=2`, warnings[0])
	}
}

// The joining rank fails, says why once, and leaves the job to the others.
func TestJoiningRankThatDoesNotFit(t *testing.T) {
	usual := options{optimizer: momentum}
	data := samples{batch: 5}
	run := func(p *program, data samples) error {
		_, err := p.RunSteps(p.shard(data), forever)
		return err
	}

	for name, test := range map[string]struct {
		message string
		joiner  func(*gomlx.Backend) error
	}{
		"no Resume": {"has not called Resume", func(b *gomlx.Backend) error { return run(newProgram(b, usual), data) }},
		"graph": {"different graphs", func(b *gomlx.Backend) error {
			o := middle(func(_ *model.Scope, x *graph.Node) *graph.Node { return graph.Sin(x) })
			o.optimizer = momentum
			return run(must(resumeProgram(b, o)), data)
		}},
		"batches": {"has other data now", func(b *gomlx.Backend) error {
			return run(must(resumeProgram(b, usual)), samples{batch: 5, first: 1})
		}},
		"shorter epoch": {"has other data now", func(b *gomlx.Backend) error {
			return run(must(resumeProgram(b, usual)), samples{batch: 5, end: 5})
		}},
		"shape": {"in the program, but", func(b *gomlx.Backend) error {
			store := newStore(b)
			store.VariableWithValue(biasesPath, []float64{1})
			return b.Resume(nil, store)
		}},
		"values": {"the state has 0 values, but the program declares 1", func(b *gomlx.Backend) error {
			return b.Resume(nil, newStore(b), new(int))
		}},
		"call": {"first call is Backend.Next", func(b *gomlx.Backend) error { return must(resumeProgram(b, usual)).next() }},
		"hook that saves": {"is starting a step, but rank 2 is saving", func(b *gomlx.Backend) error {
			p := must(resumeProgram(b, usual))
			best := handlerIn(t.TempDir(), p.Trainer.Store())
			p.OnStep("best", 0, func(*train.Loop, []*tensors.Tensor) error { return b.Save(best) })
			return run(p, data)
		}},
		"loop before Resume": {"create loops after it", func(b *gomlx.Backend) error {
			p := newProgram(b, usual)
			must(0, b.Resume(nil, p.Trainer.Store()))
			return run(p, data)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var log jobLog
			var failed atomic.Bool
			cluster := newCluster(t, log.option())
			joiner := onBackend(strict, func(b *gomlx.Backend) {
				defer failed.Store(true)
				err := test.joiner(b)
				assert.ErrorIs(t, err, allreduce.ErrMismatch)
				assert.ErrorContains(t, err, test.message)
			})

			cluster.Run(2, onBackend(strict, func(b *gomlx.Backend) {
				job := b.Job()
				p := must(resumeProgram(b, usual))
				p.afterStep(func() {
					if job.Step() == 2 && job.Rank() == 0 {
						cluster.Start(2, 3, joiner)
					}
					if failed.Load() {
						job.Stop()
					}
				})

				require.ErrorIs(t, run(p, data), ddp.ErrStopped)
				assert.Equal(t, 2, job.Size())
				assertSame(t, reference(usual, 5, job.Step()), p, recoveryTolerance)
			}))
			assert.Empty(t, log.containing("level=ERROR"), "Close repeats the error")
		})
	}
}

// In each of these programs, a joining rank would go wrong. n is a declared value.
func TestProgramsThatCannotBeJoined(t *testing.T) {
	steps := func(p *program, n int) error {
		_, err := p.RunSteps(p.shard(samples{batch: 4}), n)
		return err
	}

	for message, test := range map[string]struct {
		warns bool // the job can tell beforehand
		run   func(p *program, n *int) error
	}{
		"count its runs in a declared integer": {true, func(p *program, _ *int) (err error) {
			for err == nil {
				err = steps(p, 2)
			}
			return err
		}},
		"has trained a store that it has not passed to Resume": {true, func(p *program, n *int) (err error) {
			for ; err == nil; *n++ {
				err = steps(newProgram(p.ringo, options{afterBatch: p.afterBatch}), 2)
			}
			return err
		}},
		"create a loop just before each run": {true, func(p *program, _ *int) error {
			other := newProgramIn(p.ringo, p.Trainer.Store(), options{afterBatch: p.afterBatch})
			if p.Trainer.GlobalStep() == 0 {
				must(p.RunToGlobalStep(p.shard(samples{batch: 4}), 2))
			}
			return steps(other, forever)
		}},
		"has changed value 1 on its way there": {false, func(p *program, n *int) (err error) {
			for err == nil {
				*n++
				err = steps(p, 2)
			}
			return err
		}},
		"different declared values": {false, func(p *program, n *int) (err error) {
			for hidden := 1; err == nil; hidden++ {
				err = steps(p, 2)
				*n = hidden
			}
			return err
		}},
		"steps, and now has 1": {false, func(p *program, n *int) error {
			if err := steps(p, 1); err != nil {
				return err
			}
			*n++
			return steps(p, forever)
		}},
	} {
		t.Run(message, func(t *testing.T) {
			run := func(b *gomlx.Backend, afterBatch func(*program)) error {
				var n int
				p, err := resumeProgram(b, options{afterBatch: afterBatch}, &n)
				if err != nil {
					return err
				}
				return test.run(p, &n)
			}

			var failed atomic.Bool
			joiner := onBackend(strict, func(b *gomlx.Backend) {
				defer failed.Store(true)
				err := run(b, nil)
				assert.ErrorIs(t, err, allreduce.ErrMismatch)
				assert.ErrorContains(t, err, message)
			})

			var log jobLog
			cluster := newCluster(t, log.option())
			cluster.Run(1, onBackend(strict, func(b *gomlx.Backend) {
				assert.ErrorIs(t, run(b, func(*program) {
					if b.Job().Step() == 7 {
						cluster.Start(1, 2, joiner)
					}
					if failed.Load() {
						b.Job().Stop()
					}
				}), ddp.ErrStopped)
			}))

			if warnings := log.containing("no rank can join here"); !test.warns {
				assert.Empty(t, warnings)
			} else if assert.Len(t, warnings, 1) {
				assert.Contains(t, warnings[0], message)
			}
		})
	}
}

// With the same batch in each step, nothing shows that the joining rank's counter has started over.
func TestJoiningRankDoesNotContinueAlone(t *testing.T) {
	cluster := newCluster(t)
	joiner := onBackend(strict, func(b *gomlx.Backend) {
		p := must(resumeProgram(b, options{}))
		require.NoError(t, p.iteration(span(0, 4)))
		assert.ErrorContains(t, p.iteration(span(0, 4)), "has ended training")
	})

	cluster.Run(1, onBackend(strict, func(b *gomlx.Backend) {
		p := must(resumeProgram(b, options{}))
		for adapter.Of(b.Job()).Admissions() == 0 {
			require.NoError(t, p.iteration(span(0, 4)))
			if b.Job().Step() == 1 {
				cluster.Start(1, 2, joiner)
			}
		}
	}))
}

// An original rank leaves and closes the job after a local error. That is no reason for a replacement to stop.
func TestReplacementOutlivesRankThatClosesEarly(t *testing.T) {
	cluster := newCluster(t)
	var rank rankFunc
	rank = func(ctx context.Context, group allreduce.Config) error {
		return onBackend(strict, func(b *gomlx.Backend) {
			p := must(resumeProgram(b, options{}))
			for stepsTogether := 0; stepsTogether < 4; stepsTogether += adapter.Of(b.Job()).Admissions() {
				if group.Rank == 0 && stepsTogether == 1 {
					b.Job().Leave()
					return
				}
				require.NoError(t, p.iteration(span(0, 4)))
				if group.Rank == 0 && b.Job().Step() == 1 {
					cluster.Start(2, 3, rank)
				}
			}
			assert.Equal(t, 2, b.Job().Size())
		})(ctx, group)
	}
	cluster.Run(2, rank)
}

// The original rank leaves in the middle of a run. That does not stop its replacement from making
// another run, nor a second replacement from joining that one.
func TestReplacementsAfterCloseDuringRun(t *testing.T) {
	skipOnXLA(t)
	errLocal := errors.New("local error")
	cluster := newCluster(t)

	var rank func(*gomlx.Backend)
	rank = func(b *gomlx.Backend) {
		job := b.Job()
		var run int
		p := ticking(must(resumeProgram(b, options{}, &run)), func() error {
			switch {
			case job.Step() == 1:
				cluster.Start(1, 2, onBackend(strict, rank))
			case job.JoinedAt() == 0 && adapter.Of(job).Admissions() == 1:
				job.Leave()
				return errLocal
			case adapter.Of(job).Admissions() == 2:
				job.Stop()
			}
			return nil
		})
		p.afterStep(func() {
			if replaced := job.JoinedAt() == 1 && job.Size() == 1; replaced && run == 0 {
				p.EndStep = p.LoopStep + 1
				cluster.Start(2, 3, onBackend(strict, rank))
			}
		})

		var err error
		for ; err == nil; run++ {
			_, err = p.RunSteps(p.shard(samples{batch: 4}), forever)
		}
		if job.JoinedAt() > 0 {
			assert.ErrorIs(t, err, ddp.ErrStopped)
		}
	}
	cluster.Run(1, onBackend(strict, rank))
}

// A rank joins in the middle of an epoch of shuffling or of Concat. Each later epoch has the
// samples of all ranks once, and none counts twice before.
func TestJoiningRankKeepsEpochs(t *testing.T) {
	const n, batch = 45, 4
	for name, shard := range map[string]func(p *program, launchRank int) train.Dataset{
		"Shard": func(p *program, _ int) train.Dataset { return p.shard(shuffledIndices(t, p.ringo, n, batch)) },
		"Concat": func(p *program, launchRank int) train.Dataset {
			first := launchRank * n / 3
			return p.concat(samples{batch: 2, first: first, end: first + n/3, load: loadIndices})
		},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := newCluster(t)
			var rank rankFunc
			rank = func(ctx context.Context, group allreduce.Config) error {
				return onBackend(strict, func(b *gomlx.Backend) {
					var progress struct {
						Epoch, EpochsWithAll int
						Before               []float64
					}
					p, visits := newVisitCounter(b, n, &progress)
					p.afterStep(func() {
						if b.Job().Step() == 14 && group.Rank == 0 {
							cluster.Start(2, 3, rank)
						}
					})

					for d := shard(p, group.Rank); progress.EpochsWithAll < 2; progress.Epoch++ {
						complete := progress.EpochsWithAll > 0
						must(p.RunEpochs(d, 1))
						assertOneEpoch(t, progress.Before, visits(), complete || name == "Shard")

						progress.Before = visits()
						if b.Job().Size() == 3 {
							progress.EpochsWithAll++
						}
					}
				})(ctx, group)
			}
			cluster.Run(2, rank)
		})
	}
}

// assertOneEpoch checks that no sample was visited twice and, if the epoch was complete, each one once.
func assertOneEpoch(t *testing.T, before, after []float64, complete bool) {
	for i, visits := range after {
		if before != nil {
			visits -= before[i]
		}
		assert.True(t, visits == 1 || visits == 0 && !complete, "%v visits of sample %d", visits, i)
	}
}
