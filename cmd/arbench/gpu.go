package main

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// anyDevice selects the GPU by local rank.
const anyDevice = -1

// deviceInto returns the setter of --device, which accepts cpu, cuda or cuda:N.
func deviceInto(gpu *bool, number *int) func(string) error {
	return func(name string) (err error) {
		kind, n, numbered := strings.Cut(name, ":")
		*gpu, *number = kind == "cuda", anyDevice
		if numbered {
			*number, err = strconv.Atoi(n)
		}
		if err != nil || numbered && *number < 0 || kind != "cuda" && name != "cpu" {
			return fmt.Errorf("want cpu, cuda or cuda:N")
		}
		return nil
	}
}

func parseGPUPath(name string) (allreduce.GPUPath, error) {
	all := []allreduce.GPUPath{allreduce.GPUDirectRDMA, allreduce.HostStaging, allreduce.HostReduction}
	name, err := gpuPaths.Find(name)
	if err != nil {
		return 0, err
	}
	return all[slices.Index(gpuPaths.Available, name)], nil
}

// checkDevice verifies that the requested GPU exists before any rank starts.
func (o *options) checkDevice() error {
	if !o.gpu {
		return nil
	}
	n, err := cuda.Count()
	switch {
	case err != nil:
		return cli.Usagef("%w", fmt.Errorf("--device: %w", err))
	case n == 0:
		return cli.Usagef("--device cuda: no GPU found")
	case o.gpuNumber >= n:
		return cli.Usagef("--device cuda:%d: out of range; this host has %d GPUs, numbered from 0", o.gpuNumber, n)
	}
	return nil
}

// openDevice opens the GPU given by --device. Without an index it assigns GPUs round-robin by local
// rank, or by rank if the launcher provides no local rank.
func (o *options) openDevice(rank int) (cuda.Device, error) {
	n := o.gpuNumber
	if n == anyDevice {
		count, err := cuda.Count()
		if err != nil {
			return nil, err
		}
		if l, _, err := rendezvous.FromEnv(os.Getenv); err == nil && l.LocalSize > 0 {
			rank = l.LocalRank
		}
		n = rank % count
	}
	return cuda.Open(n)
}

// describe returns this rank's entry in the report's device list.
func (o *options) describe(g *allreduce.Group) bench.Device {
	d := bench.HostDevice()
	d.Rank, d.Host = g.Rank(), g.Info().Hosts[g.Rank()]
	if o.gpuPCI == "" {
		return d
	}
	d.PCI, d.Info = o.gpuPCI, "GPU"
	gpus, _ := cuda.GPUs() // on error, report only the PCI address
	for _, x := range gpus {
		if x.PCI == o.gpuPCI {
			d.Number, d.Info = x.Index, x.Name
		}
	}
	return d
}
