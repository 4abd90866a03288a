package job

// GPUPath selects how data in GPU memory is sent and reduced. All paths give the same result.
type GPUPath uint8

const (
	// GPUDirectRDMA lets the transport access GPU memory directly and reduces on the GPU.
	//
	// If the transport cannot access that memory, it falls back to HostStaging in a group in which
	// some host has several ranks, and for a long reduction. Otherwise it falls back to HostReduction.
	// It also does so if:
	//
	//   - streams or scratch memory cannot be allocated;
	//   - the operator is user-defined, or partial sums are sent as reduce.Int128;
	//   - only one of the source and the result is on the GPU;
	//   - the input is small enough to run as steps; or
	//   - the ranks of a single host cannot use peer access.
	//
	// pipeline.Runner.GPUInfo reports the path taken.
	GPUDirectRDMA GPUPath = iota
	// HostStaging copies messages through host memory and reduces on the GPU. It falls back to
	// HostReduction in the cases listed above.
	HostStaging
	// HostReduction copies the input to the host once, reduces on the CPU and copies the result
	// back.
	HostReduction
)

// String returns "direct", "staged" or "hosted".
func (p GPUPath) String() string {
	switch p {
	case GPUDirectRDMA:
		return "direct"
	case HostStaging:
		return "staged"
	default:
		return "hosted"
	}
}
