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

// planCommand returns the "plan" subcommand.
func planCommand() *cobra.Command {
	algorithm, collective, check := "", schedule.AllReduce, false
	s := schedule.Shape{Ranks: 4}
	c, f := cli.Subcommand("plan", "print or verify the communication plan of a collective",
		"Print the steps that each rank executes in a collective, or verify them.",
		func(c *cobra.Command) error {
			p, err := makePlan(collective, algorithm, s)
			if err != nil {
				return err
			}
			if check {
				return checkPlan(p, c.OutOrStdout())
			}
			return cli.WriteErr(io.WriteString(c.OutOrStdout(), p.String()))
		})
	f.Add("a", "algorithm", "NAME", "",
		"algorithm; hierarchical plans assume two ranks per host (default ring if available, otherwise flat)",
		cli.Into(&algorithm, cli.String),
		func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return schedule.Names(collective), cobra.ShellCompDirectiveNoFileComp
		})
	f.Add("", "np", "N", "4", "number of ranks", cli.Into(&s.Ranks, cli.Int), cli.NoCompletion)
	f.Add("C", "collective", "NAME", "allreduce", planCollectives.Help(),
		cli.Into(&collective, parsePlanCollective), planCollectives.Complete)
	f.Add("r", "root", "N", "", "root rank of rooted collectives (default 0)", cli.Into(&s.Root, cli.Int), cli.NoCompletion)
	f.Add("", "order", "LIST", "", "ring order, as in 3,1,0,2", cli.Into(&s.Order, parseRanks), cli.NoCompletion)
	f.Add("", "check", "", "", "verify the plan instead of printing it", cli.Into(&check, strconv.ParseBool), cli.NoCompletion)
	return c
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
	if _, err := algorithms.Find(algorithm); err != nil {
		return schedule.Plan{}, cli.Usagef("-a %s: %w", algorithm, err)
	}
	if c.Rooted() && (s.Root < 0 || s.Root >= s.Ranks) {
		return schedule.Plan{}, cli.Usagef("-r %d: want a rank from 0 to %d", s.Root, s.Ranks-1)
	}
	if s.Order != nil {
		if err := schedule.CheckOrder(s.Order, s.Ranks); err != nil {
			return schedule.Plan{}, cli.Usagef("--order: %w", err)
		}
	}
	s.Hosts = schedule.TwoRanksPerHost(s.Ranks)
	sched, err := schedule.Lookup(c, algorithm, s)
	if err != nil {
		return schedule.Plan{}, err
	}
	return sched.Plan(), nil
}

// parseRanks parses a comma-separated list of ranks.
func parseRanks(text string) (list []int, err error) {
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
	for _, s := range p.Steps {
		steps += len(s)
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
