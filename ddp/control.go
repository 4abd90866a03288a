package ddp

import (
	"context"
	"log/slog"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// handle gives the embedded field of a Job an unexported name.
type handle = adapter.Handle

// control implements [adapter.Control], which documents its methods.
type control struct{ job *Job }

func (c control) Logger() *slog.Logger                  { return c.job.logger() }
func (c control) Started() bool                         { return c.job.started() }
func (c control) Admissions() int                       { return int(c.job.history.admissions) }
func (c control) Scheduled() bool                       { return c.job.scheduler != nil }
func (c control) FailAfterClose(cause error)            { c.job.afterClose = cause }
func (c control) Fence() uint64                         { return c.job.fence() }
func (c control) Claim(dir string, latest uint64) error { return c.job.claim(dir, latest) }
func (c control) RequestSave()                          { c.job.save.made.Store(true) }

func (c control) SaveRequested() bool {
	return c.job.history.saveRequestedIn > c.job.history.savedIn
}

func (c control) SetStep(step int) error {
	if step < 0 || c.job.started() {
		return invalidf("SetStep(%d): want a step of 0 or more, before the first call of Next", step)
	}
	c.job.step = step
	return nil
}

func (c control) VerifyCheckpoint(ctx context.Context) error {
	if err := c.job.usable(); err != nil {
		return err
	}
	if c.job.state == nil {
		return invalidf("VerifyCheckpoint: the job has no state; call Next first")
	}
	return c.job.verifyCheckpoint(ctx, c.job.state)
}

func (c control) Exchange(ctx context.Context, own adapter.Note, f func(adapter.Round) error) error {
	return c.job.do(ctx, status{call: callExchange, note: own}, func(*allreduce.Group) error { return f(round(c)) })
}

// round implements [adapter.Round].
type round struct{ job *Job }

func (r round) Group() *allreduce.Group                      { return r.job.group }
func (r round) Note(rank int) adapter.Note                   { return r.job.statuses[rank].note }
func (r round) LaunchRank(rank int) int                      { return r.job.launchRankOf(rank) }
func (r round) Senior() int                                  { return r.job.senior() }
func (r round) SeniorAmong(eligible func(rank int) bool) int { return r.job.seniorAmong(eligible) }
func (r round) IsJunior(rank, reference int) bool            { return r.job.isJunior(rank, reference) }

func (r round) Require(reference int, differs func(rank int) bool, describe func(rank int) error) error {
	return r.job.requireAgreement(reference, differs, describe)
}
