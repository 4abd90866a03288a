package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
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

	for _, def := range policy.Definitions() {
		fmt.Fprintf(w, "%s: %s\n", def.Name, def.Description)
		if def.New != nil {
			setup := &policy.Setup{Cluster: cluster, Costs: &sim.Constant{Cluster: cluster}}
			scheduler, err := policy.New(def.Name, setup)
			if err != nil {
				return err
			}
			if components := policy.Components(scheduler); components != nil {
				fmt.Fprintf(w, "  components  %s\n", strings.Join(components, " · "))
			}
		}

		if def.Source != "" {
			fmt.Fprintf(w, "  source  %s\n", def.Source)
		}
		for _, o := range def.Options {
			fmt.Fprintf(w, "  %s=%s  %s\n", o.Name, o.Default, o.Description)
		}
		fmt.Fprintln(w)
	}
	return nil
}
