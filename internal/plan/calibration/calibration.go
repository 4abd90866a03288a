// Package calibration defines the profile that arbench tune writes and that ranks, placement hints
// and the simulator read.
package calibration

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
	"github.com/ringo-ccl/ringo/placement"
)

// Costs holds the parameters of algorithm selection.
type Costs = tuner.Profile

// A Profile holds the measurements of a host and, optionally, of its cluster.
type Profile struct {
	Costs
	// Overlap is the measured fraction of an AllReduce, from 0 to 1, that overlaps with
	// computation.
	Overlap float64 `json:"overlap,omitempty"`
	// Topology holds the measured latency and bandwidth of each level of the cluster, and the
	// locations of its hosts. If it is nil, Network applies to all pairs of hosts.
	Topology *placement.Topology `json:"topology,omitempty"`
}

// Default returns a profile with the tuner's default costs.
func Default() *Profile { return &Profile{Costs: *tuner.Default()} }

// Validate returns an error if p has the wrong version or a value is out of range.
func (p *Profile) Validate() error {
	validOverlap := p.Overlap >= 0 && p.Overlap <= 1 // false for NaN
	if !validOverlap {
		return fmt.Errorf("profile %q: overlap is %v, want 0 to 1", p.Name, p.Overlap)
	}
	return p.Costs.Validate()
}

// Load reads the named file, which "arbench tune" has written.
func Load(path string) (*Profile, error) {
	data, err := input.Description.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return Parse(data)
}

// Parse decodes and validates the JSON form of a Profile. It rejects unknown keys and missing costs.
func Parse(b []byte) (*Profile, error) {
	if err := fileversion.CheckJSON("profile", b, tuner.ProfileVersion); err != nil {
		return nil, err
	}

	var p Profile
	costs := costsOf(&p.Costs)
	for _, cost := range costs {
		*cost = missing
	}
	if err := input.DecodeJSON(b, &p); err != nil {
		return nil, fmt.Errorf("not a profile that this release's arbench tune writes: %w", err)
	}
	p.Version = tuner.ProfileVersion

	maps.DeleteFunc(costs, func(_ string, cost *int64) bool { return *cost != missing })
	if len(costs) > 0 {
		keys := strings.Join(slices.Sorted(maps.Keys(costs)), ", ")
		return nil, fmt.Errorf("parse profile: the file lacks %s; add each, or create a profile with arbench tune", keys)
	}

	empty := Profile{Costs: Costs{Version: p.Version, Name: p.Name}}
	if p == empty {
		return nil, errors.New("parse profile: all costs are 0; create a profile with arbench tune")
	}
	return &p, p.Validate()
}

// missing stands for a cost whose key is absent or null, because decoding leaves such a field as it is.
const missing = math.MinInt64

// costsOf returns the costs in c by their keys.
func costsOf(c *Costs) map[string]*int64 {
	costs := map[string]*int64{"reduce_ps_per_byte": &c.ReducePSPerByte}
	for key, link := range map[string]*tuner.Link{"shared": &c.Shared, "loopback": &c.Loopback, "network": &c.Network} {
		costs[key+".latency_ns"] = &link.LatencyNS
		costs[key+".message_ns"] = &link.MessageNS
		costs[key+".ps_per_byte"] = &link.PSPerByte
	}
	return costs
}

// DistanceOf returns how far apart ranks with the given locations are. An unknown location is "".
func DistanceOf(locations []string) tuner.Distance {
	spans := func(level string) bool {
		known := domainsAt(level, locations)
		delete(known, "")
		return len(known) > 1
	}
	shares := func(level string) bool {
		domains := domainsAt(level, locations)
		return len(domains) == 1 && !domains[""]
	}
	return tuner.DistanceOf(spans, shares)
}

func domainsAt(level string, locations []string) map[string]bool {
	domains := map[string]bool{}
	for _, location := range locations {
		domains[placement.Domain(location, level)] = true
	}
	return domains
}
