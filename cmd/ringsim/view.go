package main

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/viewer"
	"github.com/ringo-ccl/ringo/observe/view"
)

// viewOptions holds the flags of "ringsim view".
type viewOptions struct {
	scenario
	viewer.Options
	policies []string
	hints    []string
}

const viewHelp = `Simulates two policies, or one policy with two hint levels, and serves a web
page with their GPU allocations and queues side by side.`

func viewCommand() *cobra.Command {
	o := &viewOptions{policies: []string{"fifo", "tiresias"}, hints: []string{"none"}}
	c, f := cli.Subcommand("view", "compare two schedules in a web browser", viewHelp,
		func(c *cobra.Command) error { return o.Show(c.OutOrStdout(), o.load) })
	o.Serving = func() { notes.Flush(c.ErrOrStderr()) }

	f.Add("", "policy", "LIST", "fifo,tiresias", "one or two scheduling policies",
		cli.Into(&o.policies, parsePolicies), policies.CompleteList)
	f.Add("", "hints", "LIST", "none", "one or two placement hint levels: "+hintLevels.Help(),
		cli.Into(&o.hints, hintLevels.List), hintLevels.CompleteList)
	o.Options.AddFlags(f)
	o.scenario.addFlags(f)
	o.scenario.addSimulationFlags(f)
	return c
}

// side returns the options of the left (0) or right (1) schedule. A list with one value applies to
// both sides.
func (o *viewOptions) side(i int) *runOptions {
	side := &runOptions{scenario: o.scenario, policy: o.policies[i%len(o.policies)]}
	side.overrides.Hints = o.hints[i%len(o.hints)]
	return side
}

// load simulates each side and stores the schedules in v.
func (o *viewOptions) load(ctx context.Context, v *view.Viewer) error {
	sides := max(len(o.policies), len(o.hints))
	if sides > 2 {
		return cli.Usagef("--policy and --hints take at most two values, got %d; use ringsim compare for more", sides)
	}

	v.Cluster = &view.Cluster{Explain: o.explain}
	for i := range sides {
		side := o.side(i)
		s, err := side.prepare(side.policy)
		if err != nil {
			return cli.Usagef("%w", err)
		}
		schedule, err := recordSchedule(ctx, s)
		if err != nil {
			return err
		}
		v.Cluster.Schedules = append(v.Cluster.Schedules, schedule)

		// Both sides have the same cluster.
		if i == 0 {
			for _, n := range s.Cluster.Nodes {
				v.Cluster.Nodes = append(v.Cluster.Nodes, view.Node{Name: n.Name, GPUs: n.GPUs})
			}
		}
	}
	v.Cluster.Notes = notes.Lines()
	return nil
}

// explain repeats a simulation to obtain the output of "ringsim run --why job".
func (o *viewOptions) explain(ctx context.Context, i int, job string) (string, error) {
	side := o.side(i)
	side.why = job
	s, err := side.prepare(side.policy)
	if err != nil {
		return "", err
	}

	var log strings.Builder
	if err := side.explain(&log, s); err != nil {
		return "", err
	}
	_, err = s.run(ctx)
	return log.String(), err
}

// recordSchedule runs s and returns the history of its jobs and GPUs.
func recordSchedule(ctx context.Context, s *simulation) (view.Schedule, error) {
	r := newScheduleRecorder()
	s.observe(r.observe)
	result, err := s.run(ctx)
	if err != nil {
		return view.Schedule{}, err
	}

	schedule := r.finish(result)
	schedule.Policy = s.report.Policy
	if s.report.Hints != "none" {
		schedule.Policy += ", hints " + s.report.Hints
	}

	err = s.measure(result)
	noteCaveats(s.series())
	schedule.MeanJCT = s.report.AvgJCT
	schedule.MeanWait = s.report.AvgWait
	schedule.MeanTotalWait = s.report.AvgTotalWait
	schedule.Utilization = s.report.Utilization
	return schedule, err
}
