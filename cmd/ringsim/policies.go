package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/report/wrap"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

// policies provides shell completion for --policy.
var policies = cli.Choice{Noun: "policy", Available: policy.Names()}

func policiesCommand() *cobra.Command {
	c, _ := cli.Subcommand("policies", "list the scheduling policies",
		"Lists each scheduling policy with its components, source and default options.",
		func(c *cobra.Command) error { return listPolicies(c.OutOrStdout()) })
	return c
}

func listPolicies(w io.Writer) error {
	// A policy reveals its components only once it is built, for which any cluster will do.
	cluster, err := sim.Uniform(1, 1, sim.FlatNetwork(10))
	if err != nil {
		return err
	}

	printLine := func(format string, args ...any) {
		fmt.Fprintln(w, wrap.Line(fmt.Sprintf(format, args...), "      ", cli.Width(w)))
	}
	for _, def := range policy.Definitions() {
		printLine("%s: %s", def.Name, def.Description)
		if def.New != nil {
			setup := &policy.Setup{Cluster: cluster, Costs: &sim.Constant{Cluster: cluster}}
			scheduler, err := policy.New(def.Name, setup)
			if err != nil {
				return err
			}
			if components := policy.Components(scheduler); components != nil {
				printLine("  components  %s", strings.Join(components, " · "))
			}
		}

		if def.Source != "" {
			printLine("  source  %s", def.Source)
		}
		for _, o := range def.Options {
			printLine("  %s=%s  %s", o.Name, o.Default, o.Description)
		}
		fmt.Fprintln(w)
	}
	return nil
}
