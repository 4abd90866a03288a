package combination

import (
	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	gpuarray "github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/internal/test/cudatest"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A gpu is a rank's device, with the means by which the test reads and writes its memory.
type gpu interface {
	reduce.Device
	configure(*allreduce.Config)
	// hostView returns a slice for the contents of m. Operations see them as equal after upload or download.
	hostView(m mem.Memory) []float32
	// upload and download do nothing for a buffer in host memory.
	upload(*buffer) error
	download(*buffer) error
	close() error
}

// openGPU returns the rank's GPU of an emulated cluster, or else a simulated one.
func openGPU(onCluster bool) (gpu, error) {
	if !onCluster {
		return simulatedGPU{reducetest.NewDevice("gpu")}, nil
	}

	device, err := cuda.OpenLocal()
	return cudaGPU{device}, err
}

// A simulatedGPU needs no driver, and lets the test access its memory directly.
type simulatedGPU struct{ *reducetest.Device }

func (simulatedGPU) configure(c *allreduce.Config) {
	c.Tuning.DisablePeerAccess = true // its handles are valid only in its own process
}

func (g simulatedGPU) hostView(m mem.Memory) []float32 { return mem.SliceOf[float32](g.Host(m)) }
func (simulatedGPU) upload(*buffer) error              { return nil }
func (simulatedGPU) download(*buffer) error            { return nil }
func (g simulatedGPU) close() error                    { return g.Close() }

// A cudaGPU uses the fake driver. Its uploads stay on the default stream until an operation waits for that stream.
type cudaGPU struct{ cuda.Device }

func (g cudaGPU) configure(c *allreduce.Config) { c.Device = g.Device }
func (cudaGPU) hostView(m mem.Memory) []float32 { return make([]float32, m.Len()/elementSize) }
func (g cudaGPU) close() error                  { return g.Close() }

func (cudaGPU) upload(b *buffer) error {
	if !b.onDevice() {
		return nil
	}
	return cudatest.Memcpy(b.memory, b.values)
}

func (g cudaGPU) download(b *buffer) error {
	if !b.onDevice() {
		return nil
	}

	array, err := gpuarray.At[float32](g.Device, b.memory.Address(), len(b.values))
	if err != nil {
		return err
	}
	return array.Download(b.values)
}
