package main

import (
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/counters"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// devicesCommand is "arbench devices".
func devicesCommand() *cobra.Command {
	c, _ := cli.Subcommand("devices", "list RDMA devices and GPUs, and which are used",
		"Lists the ports of this machine's RDMA devices: which one is used without\n--rdma, and why others cannot be; its GPUs, each with the nearest port;\nand what went wrong on the ports' networks, such as retransmissions.",
		func(c *cobra.Command) error { return printDevices(c.OutOrStdout()) })
	return c
}

func printDevices(out io.Writer) error {
	ports, err := verbs.Find()
	if err != nil {
		return err
	}
	if len(ports) == 0 {
		fmt.Fprintln(out, "this machine has no RDMA device")
		return printGPUs(out, ports)
	}
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "port\tkind\tGbit/s\tnetwork device\taddress\tNUMA node\t")
	for i, p := range ports {
		kind, note := "InfiniBand", p.Unusable
		if p.Ethernet {
			kind = "RoCE"
		}
		switch {
		case note != "":
			note = "cannot be used: " + note
		case i == 0:
			note = "used"
		case p.Distance > ports[0].Distance:
			note = "farther from this process's processors; could be used: --rdma " + p.String()
		default:
			note = "could be used: --rdma " + p.String()
		}
		address := ""
		if p.GID.IsValid() {
			address = p.GID.String()
		}
		fmt.Fprintf(w, "%v\t%s\t%g\t%s\t%s\t%d\t%s\n", p, kind, p.Rate, counters.Interface(p), address, p.NUMA, note)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if err := verbs.New(verbs.Config{Control: tcp.New(tcp.Config{})}).Check(); err != nil {
		fmt.Fprintf(out, "but %v\n", err)
	}
	if err := printGPUs(out, ports); err != nil {
		return err
	}
	return printErrorCounters(out, ports)
}

// completeRDMA offers this machine's ports.
func completeRDMA(*cobra.Command, []string, string) (names []string, _ cobra.ShellCompDirective) {
	ports, _ := verbs.Find() // without a list there is nothing to offer
	for _, p := range ports {
		names = append(names, p.String())
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}
