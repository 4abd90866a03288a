package main

import (
	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cuda"
)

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
