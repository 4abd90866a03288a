package main

import (
	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cuda"
)

// describe returns this rank's entry in the report's device list.
func (o *options) describe(g *allreduce.Group) bench.Device {
	d := bench.HostDevice()
	d.Rank = g.Rank()
	d.Host = g.Info().Hosts[g.Rank()]
	if o.gpuPCI == "" {
		return d
	}

	d.PCI = o.gpuPCI
	d.Info = "GPU"
	gpus, _ := cuda.GPUs() // on error, report only the PCI address
	for _, gpu := range gpus {
		if gpu.PCI == o.gpuPCI {
			d.Number = gpu.Index
			d.Info = gpu.Name
		}
	}
	return d
}
