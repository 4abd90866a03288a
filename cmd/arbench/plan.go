package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
)

const planHelp = `Print the steps that each rank executes in a collective, or verify them.

With --explain, show instead the algorithm that the tuner selects for each
message size, with its estimated time and the runner-up. As in a job, sizes are
first rounded up by at most an eighth. No ranks are launched.`

// Titles of the flag groups that apply to only one mode of "arbench plan".
const (
	stepsGroup   = "Flags without --explain"
	explainGroup = "Flags with --explain"
)

// planOptions holds the flags of "arbench plan".
type planOptions struct {
	collective schedule.Collective
	algorithm  string // empty for the default of the mode
	shape      schedule.Shape
	check      bool
	explain    bool
	choice     *explainOptions
}

// planCommand returns the "plan" subcommand.
func planCommand() *cobra.Command {
	o := &planOptions{collective: schedule.AllReduce, shape: schedule.Shape{Ranks: 4}, choice: newExplainOptions()}
	c, f := cli.Subcommand("plan", "print or verify a plan, or explain the choice of algorithm", planHelp, o.run)
	c.Example = "arbench plan -a ring -np 4 --check\narbench plan --explain --hosts 8,8 -e 1G"

	f.Add("C", "collective", "NAME", "allreduce", planCollectives.Help(),
		cli.Into(&o.collective, parsePlanCollective), planCollectives.Complete)
	f.Add("a", "algorithm", "NAME", "",
		"algorithm; hierarchical plans assume two ranks per host (default ring if available, otherwise flat; auto with --explain)",
		cli.Into(&o.algorithm, cli.String), o.completeAlgorithm)
	f.Add("", "np", "N", "4", "number of ranks; --explain puts them on one host", cli.Into(&o.shape.Ranks, cli.Int), cli.NoCompletion)
	declareRoot(f, &o.shape.Root)
	f.Add("", "explain", "", "", "show the algorithm selected for each message size",
		cli.Into(&o.explain, strconv.ParseBool), cli.NoCompletion)

	f.Group = stepsGroup
	f.Add("", "order", "LIST", "", "ring order, as in 3,1,0,2", cli.Into(&o.shape.Order, parseRanks), cli.NoCompletion)
	f.Add("", "check", "", "", "verify the plan instead of printing it", cli.Into(&o.check, strconv.ParseBool), cli.NoCompletion)

	f.Group = explainGroup
	o.choice.declare(f)
	return c
}

// completeAlgorithm completes -a. Cobra has parsed the flags that precede it.
func (o *planOptions) completeAlgorithm(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	if o.explain {
		return algorithms.Available, cobra.ShellCompDirectiveNoFileComp
	}
	return schedule.Names(o.collective), cobra.ShellCompDirectiveNoFileComp
}

func (o *planOptions) run(c *cobra.Command) error {
	if o.explain {
		return o.explainChoice(c)
	}
	if flag := cli.FirstSet(c, explainGroup); flag != "" {
		return cli.Usagef("%s requires --explain", flag)
	}

	p, err := makePlan(o.collective, o.algorithm, o.shape)
	if err != nil {
		return err
	}
	if o.check {
		return checkPlan(p, c.OutOrStdout())
	}
	return cli.WriteErr(io.WriteString(c.OutOrStdout(), p.String()))
}

// explainChoice implements --explain.
func (o *planOptions) explainChoice(c *cobra.Command) error {
	if flag := cli.FirstSet(c, stepsGroup); flag != "" {
		return cli.Usagef("%s cannot be combined with --explain", flag)
	}

	query := &o.choice.query
	query.Collective = o.collective
	query.Ranks = o.shape.Ranks
	if o.collective.Rooted() {
		query.Root = o.shape.Root
	}
	if o.algorithm != "" {
		name, err := algorithms.Find(o.algorithm)
		if err != nil {
			return cli.Usagef("-a %s: %w", o.algorithm, err)
		}
		query.Algorithm = name
	}

	if err := o.choice.complete(c.Flags().Changed); err != nil {
		return err
	}
	return o.choice.print(c.OutOrStdout())
}

func parsePlanCollective(name string) (schedule.Collective, error) {
	name, err := planCollectives.Find(name)
	if err != nil {
		return 0, err
	}
	return schedule.ParseCollective(name)
}

// makePlan builds the plan that the flags describe.
func makePlan(c schedule.Collective, algorithm string, s schedule.Shape) (schedule.Plan, error) {
	if s.Ranks < 1 || s.Ranks > maxRanks {
		return schedule.Plan{}, cli.Usagef("-np %d: want 1 to %d ranks", s.Ranks, maxRanks)
	}

	algorithms := cli.Choice{Noun: c.String() + " algorithm", Available: schedule.Names(c)}
	if algorithm == "" {
		algorithm = tuner.Ring
		if !slices.Contains(algorithms.Available, algorithm) {
			algorithm = tuner.Flat
		}
	}
	name, err := algorithms.Find(algorithm)
	if err != nil {
		return schedule.Plan{}, cli.Usagef("-a %s: %w", algorithm, err)
	}

	if err := checkRoot(s.Root, s.Ranks); err != nil && c.Rooted() {
		return schedule.Plan{}, err
	}
	if s.Order != nil {
		if err := schedule.CheckOrder(s.Order, s.Ranks); err != nil {
			return schedule.Plan{}, cli.Usagef("--order: %w", err)
		}
	}

	s.Hosts = schedule.TwoRanksPerHost(s.Ranks)
	sched, err := schedule.Lookup(c, name, s)
	if err != nil {
		return schedule.Plan{}, err
	}
	return sched.Plan(), nil
}

// parseRanks parses a comma-separated list of ranks.
func parseRanks(text string) ([]int, error) {
	var list []int
	for word := range strings.SplitSeq(text, ",") {
		rank, err := strconv.Atoi(strings.TrimSpace(word))
		if err != nil {
			return nil, fmt.Errorf("invalid rank %q: want a list such as 3,1,0,2", word)
		}
		list = append(list, rank)
	}
	return list, nil
}

// checkPlan verifies p and prints a summary.
func checkPlan(p schedule.Plan, out io.Writer) error {
	if err := verify.Check(p); err != nil {
		return err
	}

	steps := 0
	for _, rankSteps := range p.Steps {
		steps += len(rankSteps)
	}
	return cli.WriteErr(fmt.Fprintf(out, "%v %s: %d ranks, %d chunks, %d steps: verified; %s\n",
		p.Collective, p.Name, p.Ranks, p.Chunks, steps, orderOf(p)))
}

// orderOf describes the reduction order of p.
func orderOf(p schedule.Plan) string {
	switch {
	case !p.Collective.Reduces():
		return "no reduction"
	case verify.RankOrdered(p):
		return "reduces in rank order"
	}
	return "does not reduce in rank order (requires a commutative operator)"
}
