package gomlx_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/optimizer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// A crash ends a rank that has started the job, in the hooks of a step.
type crash struct {
	rank, step int
	priority   train.Priority // the hooks under test have 0
}

var errCrash = errors.New("injected crash")

// withReplacements runs f on the given number of ranks, and returns the results of those that have not crashed.
// After a crash, the job waits for the replacement. f must pass its loop to arm.
func withReplacements(t *testing.T, ranks int, crashes []crash, f func(b *gomlx.Backend, arm func(*train.Loop)) error) []error {
	cluster := newCluster(t)
	var all, crashed results[error]

	var rank rankFunc
	rank = func(ctx context.Context, group allreduce.Config) error {
		group.MinSize = ranks
		b, err := gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group})
		if err != nil {
			return err
		}
		defer b.Close()

		job := b.Job()
		err = f(b, func(loop *train.Loop) {
			for _, c := range crashes {
				loop.OnStep("crash", c.priority, func(*train.Loop, []*tensors.Tensor) error {
					if c.rank != group.Rank || c.step != job.Step() || job.JoinedAt() > 0 {
						return nil
					}
					job.Abort(errCrash)
					return errCrash
				})
			}
		})

		if errors.Is(err, errCrash) {
			crashed.add(err)
			cluster.Start(group.Rank, ranks, rank)
		} else {
			all.add(err)
		}
		return nil
	}

	cluster.Run(ranks, rank)
	require.Len(t, crashed.all, len(crashes))
	require.Len(t, all.all, ranks)
	return all.all
}

// A validation runs every third step. Its loss is lowest at bestStep, and its patience ends at stopStep.
type validation struct {
	where    string // "all ranks", "OnRankZero" or "Rank"
	action   string // "Save", "Save the state", "error" or "Stop"
	declared bool
}

const bestStep, stopStep, lastStep = 6, 18, 33

var errPatience = errors.New("no improvement")

func (v validation) saves() bool { return strings.HasPrefix(v.action, "Save") }

// run trains with the validation. It returns nil if the run ends at the same step as in one process.
func (v validation) run(b *gomlx.Backend, dir string, arm func(*train.Loop)) error {
	store := newStore(b)
	saved := handlerIn(dir, store)
	best := struct{ Loss, Step int }{Loss: math.MaxInt}

	var resumed *checkpoint.Handler
	if v.action == "Save the state" {
		resumed = saved
	}
	state := []any{store}
	if v.declared {
		state = append(state, &best)
	}
	if err := b.Resume(resumed, state...); err != nil {
		return err
	}

	p := newProgramIn(b, store, options{optimizer: sgd})
	arm(p.Loop)

	hook := func(loop *train.Loop, _ []*tensors.Tensor) error {
		if v.where == "Rank" && b.Job().Rank() != 0 {
			return nil
		}

		step := loop.LoopStep + 1
		if loss := (step - bestStep) * (step - bestStep); loss < best.Loss {
			best.Loss = loss
			best.Step = step
		}

		switch since := step - best.Step; {
		case since == 0 && v.saves():
			return b.Save(saved)
		case since == stopStep-bestStep && v.action == "error":
			return errPatience
		case since == stopStep-bestStep && v.action == "Stop":
			b.Job().Stop()
		}
		return nil
	}
	if v.where == "OnRankZero" {
		hook = b.OnRankZero(hook)
	}
	train.EveryNSteps(p.Loop, 3, "validate", 0, hook)

	_, err := p.RunToGlobalStep(p.shard(samples{batch: 3}), lastStep)
	if err != nil && !errors.Is(err, errPatience) && !errors.Is(err, ddp.ErrStopped) {
		return err
	}
	if stops := v.action == "error" || v.action == "Stop"; stops && b.Job().Step() != stopStep {
		return fmt.Errorf("training has ended at step %d", b.Job().Step())
	}
	return nil
}

func TestHooksThatRemember(t *testing.T) {
	skipOnXLA(t)
	faults := map[string][]crash{
		"none":                   nil,
		"follower":               {{rank: 1, step: 7}},
		"leader":                 {{rank: 0, step: 8}},
		"leader before the best": {{rank: 0, step: bestStep, priority: -1}},
		"leader at the best":     {{rank: 0, step: bestStep, priority: 1}},
		"both":                   {{rank: 0, step: 7}, {rank: 1, step: 11}},
	}

	// With two ranks, failures gives the number that get an error under each fault.
	type failures map[string]int
	exact := failures{"none": 0, "follower": 0, "leader": 0, "leader before the best": 0, "leader at the best": 0, "both": 0}
	for v, want := range map[validation]failures{
		{"all ranks", "Save", true}:           exact,
		{"all ranks", "Save the state", true}: exact,
		{"all ranks", "error", true}:          exact,
		{"all ranks", "Stop", true}:           exact,

		{"all ranks", "error", false}: {"none": 0, "follower": 1, "leader": 1},
		{"all ranks", "Stop", false}:  {"follower": 0, "leader": 0},
		{"OnRankZero", "Stop", false}: {"follower": 0},
		{"Rank", "Stop", true}:        {"none": 2},
		{"Rank", "error", false}:      {"none": 1},
	} {
		for fault, failing := range want {
			t.Run(fmt.Sprint(v, fault), func(t *testing.T) {
				dir := t.TempDir()
				failed := 0
				for _, err := range withReplacements(t, 2, faults[fault], func(b *gomlx.Backend, arm func(*train.Loop)) error {
					return v.run(b, dir, arm)
				}) {
					if err != nil {
						failed++
						assert.ErrorIs(t, err, allreduce.ErrMismatch)
						assert.ErrorContains(t, err, "Backend.Resume")
					}
				}

				assert.Equal(t, failing, failed)
				if v.saves() {
					assert.Equal(t, bestStep, savedStep(dir))
				}
			})
		}
	}
}

// The replacements load checkpoints of other steps than the job's, which must not shift their schedules.
func TestSchedulesSurviveAllRanks(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	crashes := []crash{{rank: 0, step: 5}, {rank: 2, step: 9}, {rank: 1, step: 14}}

	errs := withReplacements(t, 3, crashes, func(b *gomlx.Backend, arm func(*train.Loop)) error {
		p := must(resumeProgram(b, options{checkpoint: dir}))
		arm(p.Loop)
		train.EveryNSteps(p.Loop, 4, "save", 0, b.SaveOnStepFn(p.checkpoint))

		for period := 2; period <= 7; period++ {
			firedAt := -1
			train.EveryNSteps(p.Loop, period, "count", 0, func(*train.Loop, []*tensors.Tensor) error {
				firedAt = p.LoopStep
				return nil
			})
			p.afterStep(func() { assert.Equal(t, (p.LoopStep+1)%period == 0, firedAt == p.LoopStep) })
		}

		_, err := p.RunToGlobalStep(p.shard(samples{batch: 3}), 23)
		return err
	})

	require.NoError(t, errors.Join(errs...))
	assert.Equal(t, 20, savedStep(dir))
}

// The hook saves other weights than those that it leaves behind, with a handler that is not that of Resume.
func TestSaveInAHookWritesAtOnce(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{checkpoint: dir})
		var want []float64
		p.afterStep(func() {
			want = p.variables()[biasesPath]
			assert.NoError(t, p.save())
			damage(p.Trainer.Store())
		})
		must(p.RunSteps(p.shard(samples{batch: 2}), 1))

		store := model.NewStore()
		must(checkpoint.Load(store).Dir(dir).Done())
		assert.Equal(t, want, floats(store.GetVariable(biasesPath).MustValue()))
	})
}

func TestErrorsOfOnRankZeroReachAllRanks(t *testing.T) {
	skipOnXLA(t)
	for message, hook := range map[string]func(declared *int) error{
		errPatience.Error(): func(*int) error { return errPatience },
		"has changed a declared value on one rank only": func(declared *int) error {
			*declared++
			return nil
		},
	} {
		onRanks(t, 2, func(b *gomlx.Backend) {
			var declared int
			p := must(resumeProgram(b, options{}, &declared))
			p.OnStep("output", 0, b.OnRankZero(func(*train.Loop, []*tensors.Tensor) error { return hook(&declared) }))

			_, err := p.RunSteps(p.shard(samples{batch: 2}), 3)
			assert.ErrorContains(t, err, message)
			assert.Zero(t, p.LoopStep)
		})
	}
}

// The joining rank has selected other data, long after the first steps.
func TestJoiningRankLoadsOtherSamples(t *testing.T) {
	skipOnXLA(t)
	cluster := newCluster(t)
	run := func(b *gomlx.Backend, offset int, afterStep func()) error {
		p := must(resumeProgram(b, options{}))
		p.afterStep(afterStep)
		_, err := p.RunSteps(b.Sample(p.Loop, must(ddp.NewSampler(48, 4, 1)), func(indices []int) (train.Batch, error) {
			for i := range indices {
				indices[i] += offset
			}
			return load(indices)
		}), forever)
		return err
	}

	joiner := onBackend(ddp.Config{}, func(b *gomlx.Backend) {
		assert.ErrorContains(t, run(b, 1, func() { t.Error("the rank has taken a step") }), "different samples")
	})
	cluster.Run(1, onBackend(ddp.Config{}, func(b *gomlx.Backend) {
		assert.ErrorIs(t, run(b, 0, func() {
			if b.Job().Step() == 10 {
				cluster.Start(1, 2, joiner)
			}
			if adapter.Of(b.Job()).Admissions() > 0 {
				b.Job().Stop()
			}
		}), ddp.ErrStopped)
	}))
}

// A hook ends every other run. Both ranks are replaced.
func TestHooksAcrossRuns(t *testing.T) {
	skipOnXLA(t)
	run := func(backend compute.Backend, arm func(*train.Loop)) ([]int, error) {
		var progress struct {
			Run     int
			FiredAt []int
		}
		store := newStore(backend)
		must(0, resume(backend, nil, store, &progress))

		for ; progress.Run < 6; progress.Run++ {
			p := newProgramIn(backend, store, options{})
			arm(p.Loop)
			train.EveryNSteps(p.Loop, 4, "record", 0, func(*train.Loop, []*tensors.Tensor) error {
				progress.FiredAt = append(progress.FiredAt, p.StartStep, int(p.Trainer.GlobalStep()))
				if progress.Run%2 == 0 {
					return errPatience
				}
				return nil
			})

			if _, err := p.RunSteps(p.shard(samples{batch: 2}), 6); err != nil && !errors.Is(err, errPatience) {
				return nil, err
			}
		}
		return progress.FiredAt, nil
	}

	want := must(run(plainBackend(), func(*train.Loop) {}))
	errs := withReplacements(t, 2, []crash{{rank: 0, step: 6}, {rank: 1, step: 12}}, func(b *gomlx.Backend, arm func(*train.Loop)) error {
		got, err := run(b, arm)
		if err == nil {
			assert.Equal(t, want, got)
		}
		return err
	})
	assert.NoError(t, errors.Join(errs...))
}

func TestStopFromTheLeadersHook(t *testing.T) {
	skipOnXLA(t)
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{accumulate: 2})
		train.EveryNSteps(p.Loop, 3, "stop", 0, b.OnRankZero(func(*train.Loop, []*tensors.Tensor) error {
			b.Job().Stop()
			return nil
		}))

		_, err := p.RunSteps(p.shard(samples{batch: 2}), forever)
		assert.ErrorIs(t, err, ddp.ErrStopped)
		assert.Equal(t, 4, p.LoopStep, "after the update")

		_, err = p.RunSteps(p.shard(samples{batch: 2}), 1)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.NotErrorIs(t, err, ddp.ErrStopped)
	})
}

// On a replacement, the program initializes a store after Resume has filled it.
func TestStoreThatIsSetUpAfterResume(t *testing.T) {
	skipOnXLA(t)
	errs := withReplacements(t, 2, []crash{{rank: 0, step: 2}, {rank: 1, step: 4}}, func(b *gomlx.Backend, arm func(*train.Loop)) error {
		store := model.NewStore()
		p := must(resumeProgram(b, options{}, store))
		steps := store.VariableWithValue("/steps", 0.0)
		must(0, steps.SetValue(tensors.FromScalar(0.0)))

		arm(p.Loop)
		p.afterStep(func() { must(0, steps.SetValue(tensors.FromScalar(floats(steps.MustValue())[0]+1))) })
		_, err := p.RunSteps(p.shard(samples{batch: 2}), 6)
		if err == nil {
			assert.Equal(t, []float64{6}, floats(steps.MustValue()))
		}
		return err
	})
	assert.NoError(t, errors.Join(errs...))
}

// Both ranks are replaced between two runs of a loop.
func TestLoopThatNoRankHasRun(t *testing.T) {
	skipOnXLA(t)
	errs := withReplacements(t, 2, []crash{{rank: 0, step: 5}, {rank: 1, step: 6}}, func(b *gomlx.Backend, arm func(*train.Loop)) error {
		var run int
		programs := must(resumePair(b, options{}, &run))
		arm(programs[1].Loop)

		for ; run < 3; run++ {
			p := programs[run%2]
			if _, err := p.RunSteps(p.shard(samples{batch: 2}), 4); err != nil {
				return err
			}
		}
		assert.Equal(t, 8, programs[0].LoopStep)
		return nil
	})
	assert.NoError(t, errors.Join(errs...))
}

// The hook saves and ends the run, so the program does not expect an error of its own.
func TestFailedRequestOfTheLastHook(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := must(resumeProgram(b, options{checkpoint: dir}))
		p.Trainer.Store().SetParam("not JSON", func() {})
		p.OnStep("save", 0, func(*train.Loop, []*tensors.Tensor) error {
			return cmp.Or(p.save(), errPatience)
		})

		_, err := p.RunSteps(p.shard(samples{batch: 2}), forever)
		assert.ErrorIs(t, err, errPatience)
		assert.ErrorContains(t, b.Close(), "save checkpoint in "+dir)
	})
}

// The hook saves a store that no rank trains or remembers. Both ranks are replaced.
func TestRequestForAnExportedStore(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	errs := withReplacements(t, 2, []crash{{rank: 0, step: 2}, {rank: 1, step: 4}}, func(b *gomlx.Backend, arm func(*train.Loop)) error {
		exported := model.NewStore()
		saved := must(checkpoint.Build(exported).Dir(dir).Keep(-1).Done())
		save := b.SaveOnStepFn(saved)

		p := must(resumeProgram(b, options{}))
		arm(p.Loop)
		p.OnStep("export", 1, func(loop *train.Loop, results []*tensors.Tensor) error {
			step := optimizer.GetGlobalStepVar(exported)
			must(0, step.SetValue(tensors.FromScalar(p.Trainer.GlobalStep())))
			return save(loop, results)
		})

		_, err := p.RunToGlobalStep(p.shard(samples{batch: 2}), 7)
		return err
	})

	require.NoError(t, errors.Join(errs...))
	assert.Equal(t, 7, savedStep(dir))
}

// One hook runs another loop. The leader fails in the next hook, which its successor must repeat.
func TestOnRankZeroOutlivesTheLeader(t *testing.T) {
	skipOnXLA(t)
	var steps results[int]
	onRanks(t, 2, func(b *gomlx.Backend) {
		crashes := b.Job().IsLeader()
		pair := must(resumePair(b, options{}))
		outer, inner := pair[0], pair[1]

		outer.afterStep(func() { must(inner.RunEpochs(inner.shard(samples{batch: 2, end: 2}), 2)) })
		outer.OnStep("record", 2, b.OnRankZero(func(*train.Loop, []*tensors.Tensor) error {
			if crashes && outer.LoopStep == 2 {
				b.Job().Abort(errCrash)
				return errCrash
			}
			steps.add(outer.LoopStep)
			return nil
		}))

		_, err := outer.RunSteps(outer.shard(samples{batch: 2}), 4)
		assert.Equal(t, crashes, err != nil, "%v", err)
	})
	assert.Equal(t, []int{0, 1, 2, 3}, steps.all)
}

// The leader fails while it writes the program's results.
func TestExportAfterTraining(t *testing.T) {
	skipOnXLA(t)
	var exported results[int64]
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := must(runSteps(b, options{}, 2, 3))
		crashes := b.Job().IsLeader()

		err := b.Job().Save(t.Context(), ddp.Tensors{}, func() error {
			if crashes {
				b.Job().Abort(errCrash)
				return errCrash
			}
			exported.add(p.Trainer.GlobalStep())
			return nil
		})
		assert.Equal(t, crashes, err != nil, "%v", err)
	})
	assert.Equal(t, []int64{3}, exported.all)
}

// The program changes hyperparameters of both stores, and uses them after both ranks have been replaced.
func TestHyperparametersOutliveTheRanks(t *testing.T) {
	skipOnXLA(t)
	errs := withReplacements(t, 2, []crash{{rank: 0, step: 3}, {rank: 1, step: 4}}, func(b *gomlx.Backend, arm func(*train.Loop)) error {
		var run int
		idle := model.NewStore()
		p := must(resumeProgram(b, options{}, &run, idle))
		idle.SetParam("rate", 1.0)

		arm(p.Loop)
		for ; run < 3; run++ {
			if _, err := p.RunSteps(p.shard(samples{batch: 2}), 2); err != nil {
				return err
			}
			if run == 0 {
				idle.SetParam("rate", 0.5)
				p.Trainer.Store().SetParam("weights", []float64{1, 2})
			}
		}

		assert.Equal(t, 0.5, model.GetRootParamOr(idle, "rate", 0.0))
		assert.Equal(t, []float64{1, 2}, model.GetRootParamOr(p.Trainer.Store(), "weights", []float64{}))
		return nil
	})
	assert.NoError(t, errors.Join(errs...))
}
