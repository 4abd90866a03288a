package main

import (
	"errors"
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs"
)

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
