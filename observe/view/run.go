package view

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/observe"
)

// Limits on what the page may request.
const (
	maxRanks           = 64
	minBytes, maxBytes = 1 << 10, 256 << 20
	maxTotalBytes      = 1 << 30 // ranks × size
)

// A Runner runs collectives on real ranks.
type Runner struct {
	// Algorithms, Types and Transports list the values that a RunRequest may have. Algorithm "auto" is
	// always allowed.
	Algorithms []string `json:"-"`
	Types      []string `json:"types"`
	Transports []string `json:"transports"`
	// Unavailable lists, by transport, the algorithms that cannot run on it.
	Unavailable map[string][]string `json:"unavailable,omitempty"`
	// Run executes a valid request, or fails if the result is wrong. It returns arbench's JSON report and
	// the ranks' traces. It must not call progress concurrently or after it returns.
	Run func(ctx context.Context, r RunRequest, progress func(Progress)) ([]byte, []*observe.Record, error) `json:"-"`
}

// A RunRequest describes a collective to run. Ranks × Bytes must not exceed 1 GiB.
type RunRequest struct {
	Collective string `json:"collective"`
	Algorithm  string `json:"algorithm"` // or "auto"
	Ranks      int    `json:"ranks"`     // 2 to 64
	Bytes      int    `json:"bytes"`     // 1 KiB to 256 MiB
	Type       string `json:"type"`
	Transport  string `json:"transport"`
}

// Progress is one line of a run's output.
type Progress struct {
	Line string  `json:"line"`
	Done float64 `json:"done"` // completed fraction of the run
}

// sizeLimit returns the largest size of a run on the given number of ranks.
func sizeLimit(ranks int) int { return min(maxBytes, maxTotalBytes/ranks) }

// algorithmsFor returns the algorithms that a run of c may name. Not every schedule is among them: the Bruck
// allgather, for example, runs only as a part of other algorithms.
func (r *Runner) algorithmsFor(c schedule.Collective) []string {
	selectable := tuner.AlgorithmsFor(c)
	return slices.DeleteFunc(schedule.Names(c), func(name string) bool {
		return !slices.Contains(selectable, name) || !slices.Contains(r.Algorithms, name)
	})
}

// A runForm is what the page offers for a run.
type runForm struct {
	*Runner
	Collectives []algorithms  `json:"collectives"`
	Sizes       map[int][]int `json:"sizes"` // ascending, by number of ranks
}

// form returns the choices that r.validate accepts. It returns nil if r is nil.
func (r *Runner) form() *runForm {
	if r == nil {
		return nil
	}

	f := &runForm{Runner: r, Sizes: map[int][]int{}}
	for _, c := range schedule.Collectives() {
		f.Collectives = append(f.Collectives, algorithms{c.String(), append([]string{tuner.Auto}, r.algorithmsFor(c)...)})
	}
	for ranks := 2; ranks <= maxRanks; ranks++ {
		for size := minBytes; size <= sizeLimit(ranks); size *= 2 {
			f.Sizes[ranks] = append(f.Sizes[ranks], size)
		}
	}
	return f
}

func (r *Runner) validate(req RunRequest) error {
	c, err := schedule.ParseCollective(req.Collective)
	if err != nil {
		return err
	}

	names := r.algorithmsFor(c)
	switch {
	case req.Algorithm != tuner.Auto && !slices.Contains(names, req.Algorithm):
		return fmt.Errorf("unknown algorithm %q, want auto or one of %v", req.Algorithm, names)
	case !slices.Contains(r.Types, req.Type):
		return fmt.Errorf("unknown type %q, want one of %v", req.Type, r.Types)
	case !slices.Contains(r.Transports, req.Transport):
		return fmt.Errorf("unknown transport %q, want one of %v", req.Transport, r.Transports)
	case slices.Contains(r.Unavailable[req.Transport], req.Algorithm):
		return fmt.Errorf("algorithm %q cannot run on transport %q; choose auto for either", req.Algorithm, req.Transport)
	case req.Ranks < 2 || req.Ranks > maxRanks:
		return fmt.Errorf("cannot run %d ranks, want 2 to %d", req.Ranks, maxRanks)
	}

	limit := sizeLimit(req.Ranks)
	if req.Bytes < minBytes || req.Bytes > limit {
		return fmt.Errorf("size is %d bytes, want 1 KiB to %d MiB with %d ranks", req.Bytes, limit>>20, req.Ranks)
	}
	return nil
}

// Run executes req with v.Runner and adds its trace and results.
func (v *Viewer) Run(ctx context.Context, req RunRequest, progress func(Progress)) error {
	if v.Runner == nil {
		return errors.New("this viewer cannot run collectives; use arbench view")
	}
	if err := v.Runner.validate(req); err != nil {
		return err
	}

	report, records, err := v.Runner.Run(ctx, req, progress)
	if err != nil {
		return err
	}

	parsed, err := parseResults(report)
	if err != nil {
		return fmt.Errorf("read the results: %w", err)
	}

	traces := newTraces(records)
	for _, t := range traces {
		t.setCollectives(slices.DeleteFunc(t.Collectives, func(c *collective) bool {
			return c.Name != req.Collective || !parsed.hasSize(c.Bytes)
		}))
		t.Omitted = []string{"A run omits the stages of the collectives that only coordinate the benchmark."}
	}

	v.mu.Lock()
	v.runs++
	name := fmt.Sprint("Run ", v.runs)
	v.mu.Unlock()

	s := newSource(name, traces)
	s.Results = parsed
	v.add(s)
	return nil
}
