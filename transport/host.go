package transport

// A Host describes how the ranks of a job share the CPUs of one machine. It counts every rank that runs
// under the same kernel, including those in other containers and those outside a subgroup.
//
// It depends on CPU binding and quotas, so it may influence how a rank waits and copies, but never what
// it computes. The zero value describes an unknown host, on which each rank is assumed to have a CPU.
type Host struct {
	// Ranks is the number of the job's ranks on the machine.
	Ranks int
	// CPUs is the number of those ranks that can have a whole CPU each at the same time, given their
	// affinity masks, their cgroups' quotas and the GOMAXPROCS of their processes.
	CPUs int
	// SpareCPUs is the number of further CPUs that this rank can have to itself, up to [MaxSpareCPUs], if
	// the ranks divide evenly those that remain.
	SpareCPUs int
	// HomeCPU is the CPU that the other ranks leave to this one, if HasHomeCPU is set. That requires
	// that the ranks need all of their CPUs, and that this rank is not already bound to one.
	HomeCPU    int
	HasHomeCPU bool
	// YieldSuffices is set if a rank that yields its CPU gives way to every rank that needs it. That requires
	// that all are in the same cgroup and session, and that no quota leaves a rank without a CPU.
	YieldSuffices bool
}

// MaxSpareCPUs is the largest value of Host.SpareCPUs.
const MaxSpareCPUs = 15

// Oversubscribed reports whether some rank has no CPU of its own. A waiting rank must then yield or
// sleep early, because the rank that it waits for may need its CPU.
func (h Host) Oversubscribed() bool { return h.Ranks > h.CPUs }

// Crowding returns the factor by which a waiting rank should stretch the intervals of its periodic checks, so
// that they do not starve the ranks that are working. It is 1 below 32 ranks per CPU, and then grows with them.
func (h Host) Crowding() int {
	const ranksPerCPU = 16
	return max(1, h.Ranks/(ranksPerCPU*max(1, h.CPUs)))
}

// A HostSetter is a Transport that adapts its waiting to the host.
type HostSetter interface {
	// SetHost describes the caller's host. The owner calls it at most once, before it uses shared memory
	// or posts a request. Without it, the transport assumes the zero Host.
	SetHost(h Host)
}

// A LaneAdviser is a Transport whose connections can work in parallel, on several CPUs.
type LaneAdviser interface {
	// Lanes returns the number of connections, at least 1, over which this rank should spread a large
	// transfer to one peer. It may depend on SetHost, and differ between ranks.
	Lanes() int
}
