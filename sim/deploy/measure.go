package deploy

import (
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

const (
	// The pause between two measurements doubles, since each covers the whole run so far.
	firstMeasurePause = time.Second
	maxMeasurePause   = 5 * time.Minute

	answerTimeout  = 2 * time.Second  // for the ranks
	measureTimeout = 10 * time.Second // including the connection to the store

	// trafficFile, in the job's directory, holds the latest measurement.
	trafficFile = "traffic.json"
)

// startMeasuring sends measurements of the job to updates, until stop is called.
func (l *lease) startMeasuring(logger *slog.Logger, updates chan<- update) (stop func()) {
	ctx, cancel := context.WithCancel(l.valid)
	var running sync.WaitGroup
	if len(l.gpus) > 1 {
		running.Go(func() { l.keepMeasuring(ctx, logger, updates) })
	}

	return func() {
		cancel()
		running.Wait()
	}
}

func (l *lease) keepMeasuring(ctx context.Context, logger *slog.Logger, updates chan<- update) {
	for pause := firstMeasurePause; ; pause = min(2*pause, maxMeasurePause) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}

		traffic, err := l.measure(ctx)
		if err != nil {
			// Early failures are normal, as the program may not have joined or made any steps yet.
			if pause == maxMeasurePause && ctx.Err() == nil {
				logger.Warn("cannot measure the traffic", "job", l.job.Label(), "error", err)
			}
			continue
		}

		if err := writeTraffic(filepath.Join(l.dir, trafficFile), traffic); err != nil {
			logger.Warn("cannot save the measured traffic", "job", l.job.Label(), "error", err)
		}
		updates <- update{lease: l, traffic: traffic} // the executor receives until the lease has ended
	}
}

// measure queries the ranks through their store, as "ringo status" does.
func (l *lease) measure(ctx context.Context) (*placement.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()

	store, err := rdzv.Open(ctx, l.store.launch, nil)
	if err != nil {
		return nil, err
	}
	defer store.Close()

	report, err := diagnose.Query(ctx, store, answerTimeout)
	if err != nil {
		return nil, err
	}
	return placement.Measure(report.Records)
}

// writeTraffic replaces a file atomically, since "ringo hint" may be reading it.
func writeTraffic(path string, traffic *placement.Job) error {
	text, err := json.MarshalIndent(traffic, "", "  ")
	if err != nil {
		return err
	}

	temporary := path + ".tmp"
	if err := os.WriteFile(temporary, append(text, '\n'), 0o666); err != nil {
		return err
	}
	return os.Rename(temporary, path)
}

// A program identifies the jobs that are expected to communicate alike.
type program struct {
	command, model string
	gpus           int
}

func programOf(j *sim.Job) program { return program{command: j.Command, model: j.Model, gpus: j.GPUs} }

// programs passes measurements on to jobs that have no description, and that need one before their first start.
// Only the engine's goroutine uses it.
type programs struct {
	latest      map[program]*placement.Job
	undescribed map[program][]int // IDs of the jobs that were submitted before the first measurement
}

func newPrograms() *programs {
	return &programs{latest: map[program]*placement.Job{}, undescribed: map[program][]int{}}
}

// wrap returns submitters whose jobs have the latest traffic of their programs.
func (p *programs) wrap(submitters []sim.Submitter) (wrapped []sim.Submitter) {
	for _, submit := range submitters {
		wrapped = append(wrapped, func(v *sim.View) ([]*sim.Job, sim.Time) {
			jobs, next := submit(v)
			var described []*sim.Job
			for _, j := range jobs {
				described = append(described, p.describe(j))
			}
			return described, next
		})
	}
	return wrapped
}

// describe returns j, or a copy with the traffic of its program if j has none of its own. If the program has
// not been measured yet, it remembers j for record.
func (p *programs) describe(j *sim.Job) *sim.Job {
	if j.Bytes > 0 {
		return j
	}

	key := programOf(j)
	if p.latest[key] == nil {
		p.undescribed[key] = append(p.undescribed[key], j.ID)
		return j
	}

	described := *j
	described.SetTraffic(p.latest[key])
	return &described
}

// record stores a measurement of j, and returns the IDs of the submitted jobs to which it applies.
func (p *programs) record(j *sim.Job, traffic *placement.Job) []int {
	key := programOf(j)
	p.latest[key] = traffic

	ids := p.undescribed[key]
	delete(p.undescribed, key)
	if !slices.Contains(ids, j.ID) {
		ids = append(ids, j.ID)
	}
	return ids
}
