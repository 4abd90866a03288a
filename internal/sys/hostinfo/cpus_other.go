//go:build !linux

package hostinfo

// AllowedCPUs returns all CPUs, because affinity masks are read only on Linux.
func AllowedCPUs() CPUSet { return allCPUs() }

func cgroupQuotas() []Quota { return nil }

func schedulingGroup() string { return "" }

func cgroupThrottling() Throttling { return Throttling{} }
