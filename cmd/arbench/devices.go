package main

import (
	"errors"
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/counters"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// devicesCommand returns the "devices" subcommand.
func devicesCommand() *cobra.Command {
	c, _ := cli.Subcommand("devices", "list RDMA devices and GPUs",
		`List the RDMA ports of this host, showing the default port and the reason why
any port is unusable. Also list each GPU with its nearest port, and nonzero
network error counters such as retransmissions.`,
		func(c *cobra.Command) error { return printDevices(c.OutOrStdout()) })
	return c
}

func printDevices(out io.Writer) error {
	ports, err := verbs.Find()
	if err != nil {
		return err
	}
	if len(ports) == 0 {
		fmt.Fprintln(out, "no RDMA devices found")
		return printGPUs(out, ports)
	}
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "port\tlink layer\tGbit/s\tinterface\taddress\tNUMA node\t")
	for i, p := range ports {
		kind, note := "InfiniBand", p.Unusable
		if p.Ethernet {
			kind = "RoCE"
		}
		switch {
		case note != "":
			note = "unusable: " + note
		case i == 0:
			note = "default"
		case p.Distance > ports[0].Distance:
			note = "farther from this process's CPUs; select with --rdma " + p.String()
		default:
			note = "select with --rdma " + p.String()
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
		fmt.Fprintf(out, "RDMA is unavailable: %v\n", err)
	}
	if err := printGPUs(out, ports); err != nil {
		return err
	}
	return printErrorCounters(out, ports)
}

// completeRDMA completes the names of the local RDMA ports.
func completeRDMA(*cobra.Command, []string, string) (names []string, _ cobra.ShellCompDirective) {
	ports, _ := verbs.Find() // no completions on error
	for _, p := range ports {
		names = append(names, p.String())
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// printGPUs lists each GPU with its nearest RDMA port.
func printGPUs(out io.Writer, ports []verbs.Port) error {
	gpus, err := cuda.GPUs()
	switch {
	case errors.Is(err, transport.ErrNotSupported):
		return cli.WriteErr(fmt.Fprintln(out, "GPUs:", err))
	case err != nil:
		return err
	case len(gpus) == 0:
		return cli.WriteErr(fmt.Fprintln(out, "no NVIDIA GPUs found"))
	}
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "GPU\tname\tGiB\tPCI\tNUMA node\tNVLinks\tnearest port\t")
	for _, g := range gpus {
		nearest := ""
		if near := verbs.SortByPCIDistance(ports, g.PCI); len(near) > 0 && near[0].Unusable == "" {
			nearest = near[0].String()
		}
		fmt.Fprintf(w, "%d\t%s\t%d\t%s\t%d\t%d\t%s\t\n", g.Index, g.Name, g.Memory>>30, g.PCI, g.NUMA, g.NVLinks, nearest)
	}
	return w.Flush()
}
