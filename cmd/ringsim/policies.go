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

// policies are the schedulers' names.
var policies = cli.Choice{Noun: "policy", Available: policy.Names()}

func policiesCommand() *cobra.Command {
	c, _ := cli.Subcommand("policies", "list the schedulers, their pieces and options", "Lists the schedulers: what each does, its pieces, its source, and its options\nwith their defaults.",
		func(c *cobra.Command) error { return list(c.OutOrStdout()) })
	return c
}

func list(w io.Writer) error {
	cluster, err := sim.Uniform(1, 1, sim.FlatNetwork(10))
	if err != nil {
		return err
	}
	for _, r := range policy.Definitions() {
		fmt.Fprintf(w, "%s: %s\n", r.Name, r.Description)
		if r.New != nil {
			s, err := policy.New(r.Name, &policy.Setup{Cluster: cluster, Costs: &sim.Constant{Cluster: cluster}})
			if err != nil {
				return err
			}
			if components := policy.Components(s); components != nil {
				fmt.Fprintf(w, "  pieces  %s\n", strings.Join(components, " · "))
			}
		}
		if r.Source != "" {
			fmt.Fprintf(w, "  source  %s\n", r.Source)
		}
		for _, o := range r.Options {
			fmt.Fprintf(w, "  %s=%s  %s\n", o.Name, o.Default, o.Description)
		}
		fmt.Fprintln(w)
	}
	return nil
}
