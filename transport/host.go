package transport

// A Host describes how the ranks of a job share the CPUs of one machine. It counts every rank that runs
// under the same kernel, including those in other containers and those outside a subgroup.
//
// These values depend on CPU binding and quotas, so they may influence how a rank waits and copies, but never
// what it computes. The zero value describes an unknown host, on which each rank is assumed to have a CPU.
type Host struct {
	// Ranks is the number of the job's ranks on the machine.
	Ranks int
	// CPUs is the number of those ranks that can have a whole CPU each at the same time, given their
	// affinity masks, their cgroups' quotas and the GOMAXPROCS of their processes.
	CPUs int
	// SpareCPUs is the number of further CPUs that this rank can have to itself, up to 15. The CPUs that remain
	// when each rank has one are divided evenly, so 4 ranks on 16 CPUs have 3 spare CPUs each.
	SpareCPUs int
	// HomeCPU is the CPU to which this rank returns when it waits, so that each CPU has the same number of ranks. It
	// is valid only if HasHomeCPU is set. A rank has a home CPU only if the ranks need all the CPUs that they may
	// use, can be divided evenly among them, and it is not already bound to a single CPU.
	HomeCPU    int
	HasHomeCPU bool
	// YieldSuffices is set if a waiting rank need not sleep to let another rank run, because yielding its CPU is
	// enough. That is the case only if all ranks are in the same cgroup and session, and no CPU quota leaves a
	// rank without a CPU.
	YieldSuffices bool
}

// Oversubscribed reports whether some rank has no CPU of its own. A waiting rank must then yield or
// sleep early, because the rank that it waits for may need its CPU.
func (h Host) Oversubscribed() bool { return h.Ranks > h.CPUs }

// Crowding returns the factor by which a waiting rank should stretch the intervals of its periodic checks, so
// that the checks do not starve the ranks that are working. It is the number of ranks per CPU divided by 16 and
// rounded down, but at least 1.
func (h Host) Crowding() int {
	const ranksPerCPU = 16
	return max(1, h.Ranks/(ranksPerCPU*max(1, h.CPUs)))
}

// NIC describes the network port of a rank.
type NIC struct {
	Name    string  `json:"name"`              // unique within a host, such as "mlx5_0:1"
	Network string  `json:"network,omitempty"` // subnet, such as "10.9.0.0/24"
	Rate    float64 `json:"gbit_per_s"`        // link rate per direction in Gbit/s, or 0 if unknown
	// Position is the physical place of the port in its host. Ports on different hosts that have the same Position
	// and Network form a rail.
	Position int `json:"position,omitempty"`
	// Extra names any further ports that only this rank uses. The connections to a peer use the port Name and
	// these ports in turn.
	Extra []string `json:"extra,omitempty"`
	// Failed describes the ports that the ranks of the host would use if they worked, as in
	// "mlx5_1:1 (port state is DOWN)".
	Failed []string `json:"failed,omitempty"`
}
