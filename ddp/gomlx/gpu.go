package gomlx

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/tensors"

	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/staged"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// OpenLocal is like compute.New, but lets XLA use only the GPU of this rank, which it selects by the rule of [cuda.OpenLocal].
// XLA would otherwise take memory on all GPUs of the host, once for each rank. Pass the results to [Wrap].
//
// OpenLocal changes nothing for other backends, on a host with fewer than two GPUs, or if GOMLX_BACKEND has the option
// visible_devices.
func OpenLocal() (compute.Backend, error) {
	config, isSet := os.LookupEnv(compute.ConfigEnvVar)
	if !isSet {
		config = compute.DefaultConfig
	}

	name, options, _ := strings.Cut(config, ":")
	plugin, _, _ := strings.Cut(options, ",")
	isXLA := name == "xla" && slices.Contains(compute.List(), name)
	mayUseCUDA := isXLA && (plugin == "" || strings.Contains(filepath.Base(plugin), "cuda"))
	if !mayUseCUDA || strings.Contains(options, "visible_devices") {
		return compute.New()
	}

	gpus, _ := cuda.Count() // 0 without a driver; XLA reports any other error if it needs a GPU
	if gpus < 2 {
		return compute.New()
	}
	own, err := localDevice(gpus)
	if err != nil {
		return nil, err
	}

	options += fmt.Sprintf(",visible_devices=%d", own)
	if plugin != "" {
		return compute.NewWithConfig("xla:" + options)
	}
	return openPreferringCUDA(options)
}

// openPreferringCUDA opens XLA's plug-in for CUDA with the given options, each of which begins with a comma. If that plug-in is
// not installed, openPreferringCUDA opens XLA's default plug-in instead. It then omits the options, because they apply only to CUDA.
func openPreferringCUDA(options string) (compute.Backend, error) {
	backend, cudaErr := compute.NewWithConfig("xla:cuda" + options)
	if cudaErr == nil {
		return backend, nil
	}

	backend, err := compute.New()
	if err != nil {
		return nil, errors.Join(cudaErr, err)
	}
	if isCUDA(backend) { // the plug-in is installed, and would now use all GPUs
		backend.Finalize()
		return nil, fmt.Errorf("ddp/gomlx: open the GPU of this rank: %w", cudaErr)
	}
	return backend, nil
}

// gpuBucketBytes is the default of ddp.Config.BucketBytes on GPUs. Each bucket costs an executable for which the host waits, and
// a sum. On an H200, a sum over TCP reaches about a third of its full bandwidth with 1 MiB, and most of it with 16 MiB. Sums
// of that size therefore run one at a time, and overlap only with the backward pass.
const gpuBucketBytes = 16 << 20

// A rankDevice is the device of the wrapped backend on which this rank computes. GoMLX uses device 0 unless a
// program says otherwise, so the Backend swaps that number with this rank's. On the rank with GPU 2, for
// example, GoMLX's device 0 is GPU 2, and its device 2 is GPU 0.
type rankDevice compute.DeviceNum

// swap converts a device number of the wrapper to one of the wrapped backend, or back.
func (own rankDevice) swap(device compute.DeviceNum) compute.DeviceNum {
	switch device {
	case 0:
		return compute.DeviceNum(own)
	case compute.DeviceNum(own):
		return 0
	}
	return device
}

func (own rankDevice) swapAll(devices []compute.DeviceNum) []compute.DeviceNum {
	swapped := slices.Clone(devices)
	for i, device := range devices {
		swapped[i] = own.swap(device)
	}
	return swapped
}

// isCUDA reports whether backend is XLA with its CUDA plug-in. It tests for a method rather than a type,
// because importing the XLA backend would link it into programs that do not use it.
func isCUDA(backend compute.Backend) bool {
	xla, ok := backend.(interface{ IsCUDA() bool })
	return ok && !backend.IsFinalized() && xla.IsCUDA()
}

// selectDevice applies the rule of [cuda.OpenLocal] to the GPUs of backend, which its option visible_devices
// may have restricted.
func selectDevice(backend compute.Backend) (rankDevice, error) {
	if !isCUDA(backend) || backend.NumDevices() < 2 {
		return 0, nil
	}
	return localDevice(backend.NumDevices())
}

// localDevice returns this rank's choice among so many GPUs.
func localDevice(gpus int) (rankDevice, error) {
	localRank, err := cuda.LocalRank()
	if err != nil {
		return 0, fmt.Errorf("ddp/gomlx: select the GPU of this rank: %w", err)
	}
	return rankDevice(localRank % gpus), nil
}

// warnOfSharedDevice logs if the ranks of a host may all be using one of several accelerators. GoMLX's
// backend "cuda", for example, lists all GPUs, but computes only on the one that it was created for.
func warnOfSharedDevice(logger *slog.Logger, backend compute.Backend) {
	if isCUDA(backend) || backend.HasSharedBuffers() || backend.NumDevices() < 2 {
		return
	}

	if localRank, err := cuda.LocalRank(); err == nil && localRank > 0 {
		logger.Warn("only the backend xla:cuda gives each rank its own device; use it, or set CUDA_VISIBLE_DEVICES for each rank",
			"backend", backend.Name())
	}
}

// openGPU returns the GPU that holds the buffers of a device of a CUDA backend. PJRT, the interface of XLA's
// plug-ins, does not promise that the address of a buffer is a usable GPU address. openGPU therefore uploads a
// known pattern, and returns an error unless it can read the pattern at the buffer's address.
func openGPU(backend compute.Backend, device compute.DeviceNum) (cuda.Device, error) {
	pattern := []int32{0x52696e67, 0x6f2c2072, 0x65616420, 0x6d652e0a} // arbitrary, but unlikely to be there by chance
	buffer, err := backend.BufferFromFlatData(device, pattern, shapes.Make(dtypes.Int32, len(pattern)))
	if err != nil {
		return nil, fmt.Errorf("create a buffer: %w", err)
	}
	defer buffer.Finalize()

	// An upload may still be running, and the only way to wait for it is to read the buffer.
	if err := buffer.ToFlatData(make([]int32, len(pattern))); err != nil {
		return nil, fmt.Errorf("read a buffer: %w", err)
	}
	address, err := staged.Address(buffer)
	if err != nil {
		return nil, fmt.Errorf("get the address of a buffer: %w", err)
	}

	gpu, err := cuda.OpenForAddress(address)
	if err != nil {
		return nil, err
	}
	if err := requireContents(gpu, address, pattern); err != nil {
		return nil, errors.Join(err, gpu.Close())
	}
	return gpu, nil
}

// requireContents returns an error unless the memory of gpu at address holds want.
func requireContents(gpu cuda.Device, address uintptr, want []int32) error {
	stream, err := gpu.NewStream()
	if err != nil {
		return err
	}
	defer stream.Close()

	got := make([]int32, len(want))
	dst := mem.Of(got)
	if err := stream.Copy(dst, gpu.At(address, dst.Len())); err != nil {
		return err
	}
	if err := reduce.Synchronize(stream); err != nil {
		return err
	}

	if !slices.Equal(got, want) {
		return fmt.Errorf("the address of a buffer on %v holds %#x, want %#x", gpu, got, want)
	}
	return nil
}

// plainTypes make up nearly all of a model, and have the same layout on a GPU as on the host.
var plainTypes = []dtypes.DType{dtypes.Float16, dtypes.BFloat16, dtypes.Float32, dtypes.Float64}

// gpuMemoryOf returns the memory of t on this rank's GPU, which is valid until t changes or is finalized. It returns none
// if t has a copy on the host, if the GPU may still be writing it, or if its memory is not accessible. The caller then reads t
// through GoMLX, which reports any error.
func gpuMemoryOf(t *tensors.Tensor) mem.Memory {
	owner, _ := t.Backend() // nil unless t is valid and on a device
	b, isWrapped := owner.(*Backend)
	if !isWrapped || b.gpu == nil {
		return mem.Memory{}
	}
	if t.IsLocal() || !t.IsOnDevice(0) || t.Size() == 0 || !slices.Contains(plainTypes, t.DType()) {
		return mem.Memory{}
	}

	held, _ := t.Buffer(b, 0)
	x, isWrapped := held.(buffer)
	if !isWrapped || !x.isOutput {
		return mem.Memory{}
	}

	address, err := staged.Address(x.Buffer)
	if err != nil {
		return mem.Memory{}
	}
	return b.gpu.At(address, int(t.Shape().ByteSize()))
}

// closeGPU closes b.gpu, if that is open. The job must have ended.
func (b *Backend) closeGPU() error {
	if b.gpu == nil {
		return nil
	}

	gpu := b.gpu
	b.gpu = nil
	return gpu.Close()
}

// DeviceDescription implements compute.Backend.
func (b *Backend) DeviceDescription(device compute.DeviceNum) string {
	return b.Backend.DeviceDescription(b.own.swap(device))
}
