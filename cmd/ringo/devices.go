package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/counters"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/gpustate"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/wrap"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// devicesCommand returns the "devices" subcommand.
func devicesCommand() *cobra.Command {
	c, _ := cli.Subcommand("devices", "list RDMA devices and GPUs",
		`List the RDMA ports of this host, showing the rails and the reason why
any other port is unused. Also list each GPU with its port, and nonzero
network error counters such as retransmissions.`,
		func(c *cobra.Command) error { return printDevices(c.OutOrStdout()) })
	return c
}

// printDevices prints what it has found even if a later part fails.
func printDevices(out io.Writer) error {
	var text strings.Builder
	err := listDevices(&text)
	return errors.Join(err, cli.WriteErr(io.WriteString(out, wrapRows(text.String(), cli.Width(out)))))
}

// wrapRows continues the lines of text that exceed width on indented ones. The tables fit 80 columns, apart from
// the explanations at the ends of their rows.
func wrapRows(text string, width int) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = wrap.Line(line, "    ", width)
	}
	return strings.Join(lines, "\n")
}

func listDevices(out io.Writer) error {
	topology, err := topo.Discover(topo.Settings{})
	if err != nil {
		return err
	}
	if len(topology.Ports) == 0 {
		fmt.Fprintln(out, "no RDMA devices found")
		return printGPUs(out, topology)
	}

	if err := printPorts(out, topology); err != nil {
		return err
	}
	rdma := verbs.New(verbs.Config{Control: tcp.New(tcp.Config{})})
	if err := rdma.Check(); err != nil {
		fmt.Fprintf(out, "RDMA is unavailable: %v\n", err)
	}

	if err := printGPUs(out, topology); err != nil {
		return err
	}
	return printErrorCounters(out, topology.Ports)
}

func printPorts(out io.Writer, topology *topo.Topology) error {
	rails, _ := topology.Rails() // the table explains each port

	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "port\tlink\tGbit/s\tinterface\taddress\tNUMA\tuse")
	for _, p := range topology.Ports {
		linkLayer := "IB"
		if p.Ethernet {
			linkLayer = "RoCE"
		}
		address := ""
		if p.GID.IsValid() {
			address = p.GID.String()
		}
		fmt.Fprintf(w, "%v\t%s\t%g\t%s\t%s\t%d\t%s\n",
			p, linkLayer, p.Rate, counters.Interface(p), address, p.PCI.NUMA, describeUse(p, rails))
	}
	return w.Flush()
}

// describeUse names the rail of p, or the reason why p is unused.
func describeUse(p topo.Port, rails []topo.Port) string {
	rail := slices.IndexFunc(rails, func(r topo.Port) bool { return r.String() == p.String() })
	switch {
	case p.Unusable != "":
		return "unusable: " + p.Unusable
	case rail >= 0:
		return fmt.Sprint("rail ", rails[rail].Position)
	case p.Excluded:
		return "excluded by RINGO_IB_HCA"
	default:
		return "not in the compute fabric; select with RINGO_IB_HCA=" + p.String()
	}
}

// printGPUs lists each GPU with its nearest RDMA port.
func printGPUs(out io.Writer, topology *topo.Topology) error {
	gpus, err := cuda.GPUs()
	switch {
	case errors.Is(err, transport.ErrNotSupported):
		return cli.WriteErr(fmt.Fprintln(out, "GPUs:", err))
	case err != nil:
		return err
	case len(gpus) == 0:
		return cli.WriteErr(fmt.Fprintln(out, "no NVIDIA GPUs found"))
	}

	states := gpustate.Read(gpus).GPUs
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "GPU\tname\tGiB\tPCI\tNUMA\tNVLinks\tnearest port")
	for _, g := range gpus {
		name := strings.TrimPrefix(g.Name, "NVIDIA ")
		nvlinks := "-"
		if state, ok := states[g.PCI]; ok {
			nvlinks = strconv.Itoa(state.NVLinks)
		}
		nearest := ""
		if assigned, err := topology.Assign([]extension.Affinity{{GPU: g.PCI}}); err == nil {
			nearest = fmt.Sprintf("%v (%v)", assigned[0].Port, assigned[0].Distance)
		}
		fmt.Fprintf(w, "%d\t%s\t%d\t%s\t%d\t%s\t%s\n", g.Index, name, g.Memory>>30, g.PCI, g.NUMA, nvlinks, nearest)
	}
	return w.Flush()
}

// printErrorCounters prints the nonzero error counters of ports, most severe first.
func printErrorCounters(out io.Writer, ports []topo.Port) error {
	nonzero := counters.RDMA(ports).Since(nil)
	if len(nonzero) == 0 {
		return nil
	}

	fmt.Fprintln(out, "\nnetwork error counters since the driver was loaded:")
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	for _, c := range nonzero {
		fmt.Fprintf(w, "%s\t%d\t%s (%s)\n", c.Device, c.Count, c.Meaning, c.Name)
	}
	return w.Flush()
}
