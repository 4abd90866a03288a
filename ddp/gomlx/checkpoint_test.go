package gomlx_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/optimizer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// savedStep returns the step at which GoMLX alone would resume.
func savedStep(dir string) int {
	store := model.NewStore()
	must(checkpoint.Load(store).Dir(dir).Done())
	return int(optimizer.GetGlobalStep(store))
}

func TestStopOnTwoRanksAndResumeOnThree(t *testing.T) {
	o := modelCases["plain batch normalization"].options
	run := func(b *gomlx.Backend, dir string, afterStep func()) (*program, error) {
		store := newStore(b)
		saved := handlerIn(dir, store)
		handlerIn(t.TempDir(), store) // must not hide the first handler
		require.NoError(t, b.Resume(saved, store))

		p := newProgramIn(b, store, o)
		p.afterStep(afterStep)
		_, err := p.RunToGlobalStep(b.Sample(p.Loop, must(ddp.NewSampler(50, 8, 1)), load), 30)
		return p, err
	}

	var want *program
	onRanks(t, 1, func(b *gomlx.Backend) { want = must(run(b, "", func() {})) })

	dir := t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		_, err := run(b, dir, func() {
			if b.Job().Step() == 10 && b.Job().Rank() == 1 {
				b.Job().Stop()
			}
		})
		require.ErrorIs(t, err, ddp.ErrStopped)
		assert.Equal(t, 10, savedStep(dir), "on every rank")
	})

	// One rank with the checkpoint is enough.
	for _, dirs := range [][]string{{dir, dir, dir}, {t.TempDir(), dir, t.TempDir()}} {
		onRanks(t, 3, func(b *gomlx.Backend) {
			p := must(run(b, dirs[b.Job().Rank()], func() {}))
			require.Len(t, p.metrics, 20)
			assertVariables(t, want.variables(), p.variables(), 1e-7)
		})
	}
}

func TestSurvivorSaves(t *testing.T) {
	dir := t.TempDir()
	newCluster(t).Run(3, func(ctx context.Context, group allreduce.Config) error {
		ctx, crash := context.WithCancel(ctx)
		defer crash()
		b := must(gomlx.Join(ctx, plainBackend(), ddp.Config{Group: group}))
		defer b.Close()

		p := must(runSteps(b, options{checkpoint: dir}, 4, 3))
		if group.Rank == 0 {
			crash()
			assert.Error(t, p.save())
			return nil
		}

		require.NoError(t, p.save())
		assert.Equal(t, 3, savedStep(dir))
		return nil
	})
}

// A requeued job has saved while its older copy is still running.
func TestOlderRunCannotSave(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	older := must(gomlx.Wrap(plainBackend(), nil))
	defer older.Close()
	stale := must(runSteps(older, options{checkpoint: dir}, 4, 1))

	onRanks(t, 2, func(b *gomlx.Backend) { require.NoError(t, must(runSteps(b, options{checkpoint: dir}, 4, 3)).save()) })

	assert.ErrorIs(t, stale.save(), allreduce.ErrEvicted)
	assert.Equal(t, 3, savedStep(dir))
}

// Each rank must leave with an error that keeps its launcher from restarting it, although only one of them writes.
func TestAllRanksAreSuperseded(t *testing.T) {
	skipOnXLA(t)
	for name, save := range map[string]func(*program) error{
		"Save": (*program).save,
		"SaveOnStepFn": func(p *program) error {
			must(0, p.requestSave())
			return p.runSteps(1)
		},
	} {
		dir := t.TempDir()
		onRanks(t, 2, func(b *gomlx.Backend) {
			p := must(runSteps(b, options{checkpoint: dir}, 4, 1))
			if b.Job().IsLeader() {
				onRanks(t, 1, func(later *gomlx.Backend) { must(0, must(runSteps(later, options{checkpoint: dir}, 4, 3)).save()) })
			}

			assert.ErrorIs(t, save(p), ddp.ErrSuperseded, name)
			assert.ErrorIs(t, b.Job().Err(), ddp.ErrSuperseded, name)
		})
		assert.Equal(t, 3, savedStep(dir))
	}
}

// The older job was still loading its data. It might never save, and end with the other job's model.
func TestOlderRunCannotResume(t *testing.T) {
	skipOnXLA(t)
	older := must(gomlx.Wrap(plainBackend(), nil))
	defer older.Close()

	_, err := resumeProgram(older, options{checkpoint: stoppedJob(t, checkpoint.BinGZIP)}, new(tally))
	assert.ErrorIs(t, err, ddp.ErrSuperseded)
}

// The hooks fire on different ranks, like that of train.PeriodicCallback, and for different checkpoints.
func TestSaveOnStepFn(t *testing.T) {
	latestDir, bestDir := t.TempDir(), t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{checkpoint: latestDir})
		best := must(checkpoint.Build(p.Trainer.Store()).Dir(bestDir).Done())
		p.afterStep(func() {
			if p.LoopStep == 3 || p.LoopStep == 5 {
				assert.Equal(t, p.LoopStep-1, savedStep(latestDir))
			}
			if p.LoopStep == 2 && b.Job().Rank() == 0 {
				assert.NoError(t, b.SaveOnStepFn(best)(p.Loop, nil))
			}
		})
		if b.Job().Rank() == 1 {
			train.EveryNSteps(p.Loop, 2, "save", 2, b.SaveOnStepFn(p.checkpoint))
		}
		must(p.RunSteps(p.shard(samples{batch: 4}), 8))

		assert.Equal(t, 8, savedStep(latestDir))
		assert.Equal(t, 3, savedStep(bestDir))
		assert.Len(t, must(p.checkpoint.ListCheckpoints()), 2)
	})
	assert.Len(t, must(os.ReadDir(latestDir)), 4, "two checkpoints of two files")
}

func TestFailedSaveKeepsPreviousCheckpoint(t *testing.T) {
	dir := t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := must(runSteps(b, options{checkpoint: dir}, 4, 3))
		require.NoError(t, p.save())

		must(p.RunSteps(p.shard(samples{batch: 4}), 1))
		p.Trainer.Store().SetParam("not JSON", func() {})
		assert.ErrorContains(t, p.save(), "unsupported type", "on every rank")
	})
	assert.Equal(t, 3, savedStep(dir))
}

const biasesPath = "/last/dense/biases"

// damage changes a variable on this rank.
func damage(store *model.Store) {
	tensors.MustMutableFlatData(store.GetVariable(biasesPath).MustValue(), func(x []float64) { x[0]++ })
}

func TestDamageAtTheEndIsReported(t *testing.T) {
	dir := t.TempDir()
	for name, end := range map[string]func(*program) error{
		"Save":  func(p *program) error { return p.save() },
		"Close": func(p *program) error { return p.ringo.Close() },
		"SaveOnStepFn": func(p *program) error {
			return errors.Join(p.requestSave(), p.trainStep([]int{0, 1}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			newCluster(t).Run(3, onBackend(ddp.Config{}, func(b *gomlx.Backend) {
				p := must(runSteps(b, options{checkpoint: dir}, 4, 3))
				if b.Job().Rank() == 0 {
					damage(p.Trainer.Store())
				}

				err := end(p)
				assert.ErrorIs(t, err, ddp.ErrDiverged)
				assert.ErrorContains(t, err, `"/last/dense/biases" on rank 0`)
			}))
		})
	}
	assert.Empty(t, must(os.ReadDir(dir)))
}

// The store is not the one that is being trained, and its trainer is gone.
func TestDamageToAnEarlierModelIsReported(t *testing.T) {
	dir := t.TempDir()
	newCluster(t).Run(2, onBackend(ddp.Config{}, func(b *gomlx.Backend) {
		p := must(runSteps(b, options{checkpoint: dir}, 4, 1))
		earlier, store := p.checkpoint, p.Trainer.Store()
		must(runSteps(b, options{}, 4, 1))
		require.NoError(t, b.Save(earlier))

		if b.Job().Rank() == 1 {
			damage(store)
		}
		assert.ErrorIs(t, b.Save(earlier), ddp.ErrDiverged)
	}))
}

// The store is declared, but another one is being trained.
func TestDamageToAnIdleStoreIsReported(t *testing.T) {
	skipOnXLA(t)
	onRanks(t, 2, func(b *gomlx.Backend) {
		idle := model.NewStore()
		idle.VariableWithValue(biasesPath, []float64{0})
		p := must(resumeProgram(b, options{}, idle))
		train.EveryNSteps(p.Loop, 2, "damage", 0, b.OnRankZero(func(*train.Loop, []*tensors.Tensor) error {
			damage(idle)
			return nil
		}))

		_, err := p.RunSteps(p.shard(samples{batch: 2}), 4)
		assert.ErrorIs(t, err, ddp.ErrDiverged)
		assert.ErrorContains(t, err, "store_2"+biasesPath)
		assert.Equal(t, 2, p.LoopStep)
	})
}

func TestHandlersThatCannotSave(t *testing.T) {
	onRanks(t, 1, func(b *gomlx.Backend) {
		assert.NoError(t, b.Save(nil))
		assert.NoError(t, b.SaveOnStepFn(nil)(nil, nil))

		embedded := checkpoint.Build(model.NewStore()).FromEmbed("{}", make([]byte, 64))
		for message, h := range map[string]*checkpoint.Handler{
			"create it with checkpoint.Build": new(checkpoint.Handler),
			"keeps 0 checkpoints":             must(checkpoint.Build(model.NewStore()).Dir(t.TempDir()).Keep(0).Done()),
			"has no directory":                must(embedded.Done()),
		} {
			assert.ErrorContains(t, b.Save(h), message)
			assert.ErrorContains(t, b.SaveOnStepFn(h)(nil, nil), message)
			assert.ErrorContains(t, b.Resume(h), message)
		}
	})
}

func TestDirectSaveIsReported(t *testing.T) {
	const warning = "has called Save on a checkpoint.Handler"
	dir := t.TempDir()
	var log jobLog
	newCluster(t, log.option()).Run(2, onBackend(strict, func(b *gomlx.Backend) {
		p := must(runSteps(b, options{checkpoint: dir}, 4, 1))
		require.NoError(t, p.save())
		must(p.RunSteps(p.shard(samples{batch: 4}), 1))

		if b.Job().Rank() == 1 {
			assert.Empty(t, log.containing(warning))
			assert.NoError(t, p.checkpoint.Save())
		}
		assert.NoError(t, b.Close())
		runtime.KeepAlive(p)
	}))
	assert.Len(t, log.containing(warning), 1)
}

// The evaluated copy has a handler for the same directory, and only rank 1 makes requests.
func TestRequestSavesWithTheGivenHandler(t *testing.T) {
	dir := t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := must(runSteps(b, options{checkpoint: dir}, 4, 2))
		require.NoError(t, p.save())
		evaluated := newProgram(b, options{checkpoint: dir})
		must(p.RunSteps(p.shard(samples{batch: 4}), 3))
		must(evaluated.Trainer.Eval(b.ShardEval(evaluated.Trainer, samples{batch: 4, end: 4})))

		if b.Job().Rank() == 1 {
			require.NoError(t, p.requestSave())
		}
		runtime.GC() // only the request refers to the trained store now

		must(runSteps(b, options{}, 4, 1))
		assert.Equal(t, 5, savedStep(dir))
		runtime.KeepAlive(evaluated)
	})
}

func TestFailedRequestIsReportedOnAllRanks(t *testing.T) {
	dir := t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := newProgram(b, options{checkpoint: dir})
		p.Trainer.Store().SetParam("not JSON", func() {})
		if b.Job().Rank() == 1 {
			train.EveryNSteps(p.Loop, 2, "save", 2, b.SaveOnStepFn(p.checkpoint))
		}

		_, err := p.RunSteps(p.shard(samples{batch: 4}), 2)
		assert.ErrorContains(t, err, "save checkpoint in "+dir)
		if b.Job().Rank() == 0 {
			assert.ErrorContains(t, err, "rank 1: ")
		}
	})
}

func TestCloseServesRequests(t *testing.T) {
	for requesters := 1; requesters <= 2; requesters++ {
		dir := t.TempDir()
		onRanks(t, 2, func(b *gomlx.Backend) {
			p := newProgram(b, options{checkpoint: dir})
			require.NoError(t, p.trainStep([]int{0, 1}))
			if b.Job().Rank() < requesters {
				require.NoError(t, p.requestSave())
			}
		})
		assert.Equal(t, 1, savedStep(dir))
	}
}

func TestRequestThatCloseCannotServe(t *testing.T) {
	onRanks(t, 1, func(b *gomlx.Backend) {
		p := newProgram(b, options{checkpoint: t.TempDir()})
		require.NoError(t, p.trainStep([]int{0, 1}))
		require.NoError(t, p.requestSave())
		p.Trainer.Store().Finalize()
		assert.ErrorContains(t, b.Close(), "the store has been finalized")
	})
}

// The checkpoint waits for the update.
func TestRequestWhileGradientsAccumulate(t *testing.T) {
	dir := t.TempDir()
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := must(resumeProgram(b, options{checkpoint: dir, accumulate: 2}))
		train.EveryNSteps(p.Loop, 3, "save", 2, b.SaveOnStepFn(p.checkpoint))
		must(p.RunSteps(p.shard(samples{batch: 4}), 5))
	})
	assert.Equal(t, 2, savedStep(dir))
}

// The second handler has the variables of an earlier step, which must not replace those of the first.
func TestTwoHandlersAfterRestart(t *testing.T) {
	latestDir, bestDir := t.TempDir(), t.TempDir()
	for _, step := range []int{2, 4} {
		want := reference(options{}, 4, step)
		onRanks(t, 2, func(b *gomlx.Backend) {
			store := newStore(b)
			latest, best := handlerIn(latestDir, store), handlerIn(bestDir, store)
			require.NoError(t, b.Resume(latest))

			p := newProgramIn(b, store, options{})
			must(p.RunToGlobalStep(p.shard(samples{batch: 4}), step-1))
			require.NoError(t, b.Save(best))
			must(p.RunToGlobalStep(p.shard(samples{batch: 4}), step))
			require.NoError(t, b.Save(latest))
			assertVariables(t, want.variables(), p.variables(), tolerance)
		})

		assert.Equal(t, step, savedStep(latestDir))
		assert.Equal(t, step-1, savedStep(bestDir))
	}
}

// The write fails, as it would on a full disk, so whatever is gone afterward was deleted before it.
func TestRoomIsMadeBeforeWrite(t *testing.T) {
	skipOnXLA(t)
	dir, bestDir := t.TempDir(), t.TempDir()
	onRanks(t, 1, func(b *gomlx.Backend) {
		store := newStore(b)
		saved := must(checkpoint.Build(store).Dir(dir).Keep(3).Done())
		require.NoError(t, b.Resume(saved))
		for range 3 {
			require.NoError(t, b.Save(saved))
		}
	})

	leftovers := []string{filepath.Join(dir, "incomplete-1-fence-1"), filepath.Join(bestDir, "incomplete-1-fence-1")}
	for _, path := range leftovers {
		require.NoError(t, os.Mkdir(path, 0o700))
	}

	onRanks(t, 1, func(b *gomlx.Backend) {
		store := newStore(b)
		saved := handlerIn(dir, store) // it keeps two, so there is one too many
		handlerIn(bestDir, store)
		require.NoError(t, b.Resume(saved))
		before := must(saved.ListCheckpoints())

		store.SetParam("not JSON", func() {})
		require.ErrorContains(t, b.Save(saved), "unsupported type")
		assert.Equal(t, before[1:], must(saved.ListCheckpoints()))
	})
	for _, path := range leftovers {
		assert.NoDirExists(t, path)
	}
}

func TestLeftoversOfKilledWritersAreRemoved(t *testing.T) {
	skipOnXLA(t)
	dir := t.TempDir()
	const later = "-fence-18446744073709551615"
	removed := []string{"incomplete-1-fence-1", "checkpoint-n0000000-crc-00000000-fence-1.bin"}
	kept := []string{"incomplete-2" + later, "checkpoint-n0000001-crc-00000000" + later + ".bin", "incomplete-notes", "weights.bin"}
	for _, name := range slices.Concat(removed, kept) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}

	onRanks(t, 1, func(b *gomlx.Backend) { require.NoError(t, must(resumeProgram(b, options{checkpoint: dir})).save()) })
	for _, name := range removed {
		assert.NoFileExists(t, filepath.Join(dir, name))
	}
	for _, name := range kept {
		assert.FileExists(t, filepath.Join(dir, name))
	}
}
