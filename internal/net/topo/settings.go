package topo

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/transport"
)

// Settings holds the fields of verbs.Config, which documents them, in the form that the transport uses.
type Settings struct {
	Devices        []string
	GIDIndex       *int
	TrafficClass   uint8
	ServiceLevel   uint8
	PKeyIndex      *uint16
	StrictOrdering bool
	CrossNIC       CrossNIC
	GPUDirectLevel Distance
	TopologyFile   string
}

// CrossNIC specifies when two ranks whose NICs are on different rails may connect those NICs directly. If
// they may not, one of the ranks uses another NIC of its host, namely the one on its peer's rail.
type CrossNIC uint8

// These equal the constants of package verbs. The comments give the values of RINGO_CROSS_NIC.
const (
	CrossNICSubnet CrossNIC = iota + 1 // 2: if the rails are in the same subnet
	CrossNICNever                      // 0: for isolated rails that look like one subnet
	CrossNICAlways                     // 1: for subnets with routes between them
)

const (
	maxServiceLevel = 15
	maxGIDIndex     = 255
)

// Complete applies the environment and the defaults to s, and validates the result. It does not stop at an
// invalid variable, so that its error lists all invalid variables at once.
func (s Settings) Complete() (Settings, error) {
	var env envReader
	s.completePortSettings(&env)
	s.completeTopologySettings(&env)

	errs := append(env.errs, s.validate())
	if err := errors.Join(errs...); err != nil {
		return s, fmt.Errorf("%w: %w", transport.ErrInvalid, err)
	}
	return s, nil
}

// completePortSettings applies the variables that start with RINGO_IB_.
func (s *Settings) completePortSettings(variables *envReader) {
	devices := env.Get("RINGO_IB_HCA")
	if len(s.Devices) == 0 && devices != "" {
		s.Devices = strings.Split(devices, ",")
	}

	const automatic = -1
	gidIndex := variables.integer(intVariable{name: "RINGO_IB_GID_INDEX", min: automatic, max: maxGIDIndex, fallback: automatic})
	if s.GIDIndex == nil && gidIndex != automatic {
		s.GIDIndex = &gidIndex
	}

	trafficClass := variables.integer(intVariable{name: "RINGO_IB_TC", max: math.MaxUint8})
	serviceLevel := variables.integer(intVariable{name: "RINGO_IB_SL", max: maxServiceLevel})
	s.TrafficClass = cmp.Or(s.TrafficClass, uint8(trafficClass))
	s.ServiceLevel = cmp.Or(s.ServiceLevel, uint8(serviceLevel))

	pkeyIndex := variables.integer(intVariable{name: "RINGO_IB_PKEY", max: math.MaxUint16, fallback: automatic})
	if s.PKeyIndex == nil && pkeyIndex != automatic {
		s.PKeyIndex = new(uint16(pkeyIndex))
	}

	if !s.StrictOrdering {
		// Both 1 and 2 turn it on if it is supported, so that values for NCCL work.
		relaxed := variables.integer(intVariable{name: "RINGO_IB_PCI_RELAXED_ORDERING", max: 2, fallback: 1})
		s.StrictOrdering = relaxed == 0
	}
}

// completeTopologySettings applies the variables that describe the host and the network.
func (s *Settings) completeTopologySettings(variables *envReader) {
	policyByValue := []CrossNIC{0: CrossNICNever, 1: CrossNICAlways, 2: CrossNICSubnet}
	value := variables.integer(intVariable{name: "RINGO_CROSS_NIC", max: 2, fallback: 2})
	s.CrossNIC = cmp.Or(s.CrossNIC, policyByValue[value])

	if s.GPUDirectLevel == DistanceUnknown {
		s.GPUDirectLevel = variables.distance("RINGO_NET_GDR_LEVEL")
	}

	s.TopologyFile = cmp.Or(s.TopologyFile, env.Get("RINGO_TOPO_FILE"))
}

func (s Settings) validate() error {
	switch {
	case s.GIDIndex != nil && (*s.GIDIndex < 0 || *s.GIDIndex > maxGIDIndex):
		return fmt.Errorf("Config.GIDIndex is %d, want 0 to %d", *s.GIDIndex, maxGIDIndex)
	case s.ServiceLevel > maxServiceLevel:
		return fmt.Errorf("Config.ServiceLevel is %d, want 0 to %d", s.ServiceLevel, maxServiceLevel)
	case s.CrossNIC > CrossNICAlways:
		return fmt.Errorf("Config.CrossNIC is %d, want one of the CrossNIC constants", s.CrossNIC)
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
	text := env.Get(v.name)
	if text == "" {
		return v.fallback
	}

	n, err := strconv.ParseInt(text, 0, 32)
	if err != nil || int(n) < v.min || int(n) > v.max {
		e.errs = append(e.errs, fmt.Errorf("%s=%q: want an integer from %d to %d", v.name, text, v.min, v.max))
		return v.fallback
	}
	return int(n)
}

// distance returns the value of a variable, or DistanceUnknown if it is unset or invalid.
func (e *envReader) distance(name string) Distance {
	text := env.Get(name)
	if text == "" {
		return DistanceUnknown
	}

	var d Distance
	if err := d.UnmarshalText([]byte(text)); err != nil {
		e.errs = append(e.errs, fmt.Errorf("%s=%q: %w", name, text, err))
		return DistanceUnknown
	}
	return d
}
