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

// anyDevice leaves it to the rank which GPU it takes.
const anyDevice = -1

// deviceInto takes cpu, cuda or cuda:N.
func deviceInto(gpu *bool, number *int) func(string) error {
	return func(name string) (err error) {
		kind, n, numbered := strings.Cut(name, ":")
		*gpu, *number = kind == "cuda", anyDevice
		if numbered {
			*number, err = strconv.Atoi(n)
		}
		if err != nil || numbered && *number < 0 || kind != "cuda" && name != "cpu" {
			return fmt.Errorf("give cpu, cuda or cuda:N")
		}
		return nil
	}
}

// parseGPUPath reads the way of a device's messages.
func parseGPUPath(name string) (allreduce.GPUPath, error) {
	all := []allreduce.GPUPath{allreduce.GPUDirectRDMA, allreduce.HostStaging, allreduce.HostReduction}
	name, err := gpuPaths.Find(name)
	if err != nil {
		return 0, err
	}
	return all[slices.Index(gpuPaths.Available, name)], nil
}

// checkDevice says early why there is no such GPU.
func (o *options) checkDevice() error {
	if !o.gpu {
		return nil
	}
	n, err := cuda.Count()
	switch {
	case err != nil:
		return cli.Usagef("%w", fmt.Errorf("--device: %w", err))
	case n == 0:
		return cli.Usagef("--device cuda: this machine has no GPU")
	case o.gpuNumber >= n:
		return cli.Usagef("--device cuda:%d: this machine has %d GPUs, which count from 0", o.gpuNumber, n)
	}
	return nil
}

// openDevice is the GPU of a rank: the one that was named or, of several, each in turn, by the
// rank's number on its machine if the launcher gives it one.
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

// describe says what this rank of g runs on.
func (o *options) describe(g *allreduce.Group) bench.Device {
	d := bench.HostDevice()
	d.Rank, d.Host = g.Rank(), g.Info().Hosts[g.Rank()]
	if o.gpuPCI == "" {
		return d
	}
	d.PCI, d.Info = o.gpuPCI, "GPU"
	gpus, _ := cuda.GPUs() // without names it is still known where the GPU is
	for _, x := range gpus {
		if x.PCI == o.gpuPCI {
			d.Number, d.Info = x.Index, x.Name
		}
	}
	return d
}
