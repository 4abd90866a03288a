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
	// SpareCPUs is the number of further CPUs that this rank can have to itself, up to 15, if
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

// Oversubscribed reports whether some rank has no CPU of its own. A waiting rank must then yield or
// sleep early, because the rank that it waits for may need its CPU.
func (h Host) Oversubscribed() bool { return h.Ranks > h.CPUs }

// Crowding returns the factor by which a waiting rank should stretch the intervals of its periodic checks, so
// that they do not starve the ranks that are working. It is 1 below 32 ranks per CPU, and then grows with them.
func (h Host) Crowding() int {
	const ranksPerCPU = 16
	return max(1, h.Ranks/(ranksPerCPU*max(1, h.CPUs)))
}

// NIC describes the network port of a rank.
type NIC struct {
	Name    string  `json:"name"`              // unique within a host, such as "mlx5_0:1"
	Network string  `json:"network,omitempty"` // subnet, such as "10.9.0.0/24"
	Rate    float64 `json:"gbit_per_s"`        // link rate per direction in Gbit/s, or 0 if unknown
	// Position is the physical place of the port in its host. It and Network identify the rail.
	Position int `json:"position,omitempty"`
	// Extra names the further ports that the rank has to itself. The connections to a peer use Name and Extra
	// round-robin.
	Extra []string `json:"extra,omitempty"`
	// Failed describes the ports that the ranks of the host would use if they worked, as in
	// "mlx5_1:1 (port state is DOWN)".
	Failed []string `json:"failed,omitempty"`
}
