package verbs

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/transport"
)

// Config selects and configures the RDMA devices. A field with the zero value is taken from the
// environment variable in its comment. docs/guides/rdma.md compares the variables with NCCL's.
type Config struct {
	// Control is the driver for the connections that set up and monitor queue pairs, usually
	// tcp.New(tcp.Config{}). Open requires it.
	Control transport.Driver
	// Devices (RINGO_IB_HCA) lists the devices ("mlx5_0") or ports ("mlx5_0:2") that are divided among
	// the ranks of a host. If the first entry starts with "^", it lists those to exclude instead. The
	// default is the compute fabric; see [Topology.Rails].
	Devices []string
	// GIDIndex (RINGO_IB_GID_INDEX) selects an entry of the GID table, from 0 to 255. The default is 0
	// on InfiniBand and a routable RoCE v2 entry on Ethernet.
	GIDIndex *int
	// TrafficClass (RINGO_IB_TC) is the traffic class of RoCE packets, which switches use to recognize
	// lossless traffic. The default is 0.
	TrafficClass uint8
	// ServiceLevel (RINGO_IB_SL) is the InfiniBand service level, from 0 (the default) to 15.
	ServiceLevel uint8
	// PKeyIndex (RINGO_IB_PKEY) is the index of the partition key in the port's table. The default is 0.
	PKeyIndex uint16
	// StrictOrdering (RINGO_IB_PCI_RELAXED_ORDERING=0) disables PCIe relaxed ordering, which is
	// otherwise requested for payload memory.
	StrictOrdering bool
	// CrossNIC (RINGO_CROSS_NIC) specifies which rails reach each other. The default is CrossNICSubnet.
	CrossNIC CrossNIC
	// GPUDirectLevel (RINGO_NET_GDR_LEVEL) is the greatest distance between a GPU and a NIC that accesses
	// its memory. By default, it is DistancePXB for the rank's own NICs, or DistanceNODE on a Grace CPU, and
	// there is none for the NICs of other rails.
	GPUDirectLevel Distance
	// TopologyFile (RINGO_TOPO_FILE, or else NCCL_TOPO_FILE) is an NCCL topology file that overrides the
	// PCI locations in sysfs. The default is /var/run/nvidia-topologyd/virtualTopology.xml, if it exists.
	TopologyFile string
}

// CrossNIC specifies when two ranks on different rails connect through their own NICs. Otherwise one
// of them uses its host's NIC on the other's rail.
type CrossNIC uint8

// The comments give the values of RINGO_CROSS_NIC.
const (
	CrossNICSubnet CrossNIC = iota + 1 // 2: if the rails are in the same subnet
	CrossNICNever                      // 0: for isolated rails that look like one subnet
	CrossNICAlways                     // 1: for subnets with routes between them
)

const (
	maxServiceLevel = 15
	maxGIDIndex     = 255
)

// complete applies the environment and the defaults to c, and validates the result. It goes on after an
// invalid variable, so that one error lists all that it has read.
func (c Config) complete() (Config, error) {
	var env envReader
	c.completePortSettings(&env)
	c.completeTopologySettings(&env)

	errs := append(env.errs, c.validate())
	if err := errors.Join(errs...); err != nil {
		return c, fmt.Errorf("%w: %w", transport.ErrInvalid, err)
	}
	return c, nil
}

// completePortSettings applies the variables that start with RINGO_IB_.
func (c *Config) completePortSettings(env *envReader) {
	devices := os.Getenv("RINGO_IB_HCA")
	if len(c.Devices) == 0 && devices != "" {
		c.Devices = strings.Split(devices, ",")
	}

	const automatic = -1
	gidIndex := env.integer(intVariable{name: "RINGO_IB_GID_INDEX", min: automatic, max: maxGIDIndex, fallback: automatic})
	if c.GIDIndex == nil && gidIndex != automatic {
		c.GIDIndex = &gidIndex
	}

	trafficClass := env.integer(intVariable{name: "RINGO_IB_TC", max: math.MaxUint8})
	serviceLevel := env.integer(intVariable{name: "RINGO_IB_SL", max: maxServiceLevel})
	pkeyIndex := env.integer(intVariable{name: "RINGO_IB_PKEY", max: math.MaxUint16})
	c.TrafficClass = cmp.Or(c.TrafficClass, uint8(trafficClass))
	c.ServiceLevel = cmp.Or(c.ServiceLevel, uint8(serviceLevel))
	c.PKeyIndex = cmp.Or(c.PKeyIndex, uint16(pkeyIndex))

	if !c.StrictOrdering {
		// Both 1 and 2 turn it on if it is supported, so that values for NCCL work.
		relaxed := env.integer(intVariable{name: "RINGO_IB_PCI_RELAXED_ORDERING", max: 2, fallback: 1})
		c.StrictOrdering = relaxed == 0
	}
}

// completeTopologySettings applies the variables that describe the host and the network.
func (c *Config) completeTopologySettings(env *envReader) {
	policyByValue := []CrossNIC{0: CrossNICNever, 1: CrossNICAlways, 2: CrossNICSubnet}
	value := env.integer(intVariable{name: "RINGO_CROSS_NIC", max: 2, fallback: 2})
	c.CrossNIC = cmp.Or(c.CrossNIC, policyByValue[value])

	if c.GPUDirectLevel == DistanceUnknown {
		c.GPUDirectLevel = env.distance("RINGO_NET_GDR_LEVEL")
	}

	c.TopologyFile = cmp.Or(c.TopologyFile, os.Getenv("RINGO_TOPO_FILE"), os.Getenv("NCCL_TOPO_FILE"))
}

func (c Config) validate() error {
	switch {
	case c.GIDIndex != nil && (*c.GIDIndex < 0 || *c.GIDIndex > maxGIDIndex):
		return fmt.Errorf("Config.GIDIndex is %d, want 0 to %d", *c.GIDIndex, maxGIDIndex)
	case c.ServiceLevel > maxServiceLevel:
		return fmt.Errorf("Config.ServiceLevel is %d, want 0 to %d", c.ServiceLevel, maxServiceLevel)
	case c.CrossNIC > CrossNICAlways:
		return fmt.Errorf("Config.CrossNIC is %d, want one of the CrossNIC constants", c.CrossNIC)
	case c.GPUDirectLevel < DistanceUnknown || c.GPUDirectLevel > DistanceSYS:
		return fmt.Errorf("Config.GPUDirectLevel is %d, want one of the Distance constants", c.GPUDirectLevel)
	}
	return nil
}

// An intVariable describes an environment variable with an integer value.
type intVariable struct {
	name     string
	min, max int
	fallback int // if the variable is unset or invalid
}

// An envReader parses environment variables and collects the errors.
type envReader struct {
	errs []error
}

// integer returns the value of v.
func (e *envReader) integer(v intVariable) int {
	text := os.Getenv(v.name)
	if text == "" {
		return v.fallback
	}

	n, err := strconv.ParseInt(text, 0, 32)
	if err != nil || int(n) < v.min || int(n) > v.max {
		e.errs = append(e.errs, fmt.Errorf("%s=%s: want an integer from %d to %d", v.name, text, v.min, v.max))
		return v.fallback
	}
	return int(n)
}

// distance returns the value of a variable, or DistanceUnknown if it is unset or invalid.
func (e *envReader) distance(name string) Distance {
	text := os.Getenv(name)
	if text == "" {
		return DistanceUnknown
	}

	var d Distance
	if err := d.UnmarshalText([]byte(text)); err != nil {
		e.errs = append(e.errs, fmt.Errorf("%s=%s: %w", name, text, err))
		return DistanceUnknown
	}
	return d
}
