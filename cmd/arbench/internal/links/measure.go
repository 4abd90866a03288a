package links

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/reduce"
)

// Report is what Measure finds. It is the same on all ranks.
type Report struct {
	// Topology has the hosts and their racks, and what each level costs.
	Topology *placement.Topology
	// Inferred says that nothing told where the hosts are: their racks follow from what was measured.
	Inferred bool
	// Slow names hosts and links that are slower than the others, each in a clause, and Compared is how many hosts could be
	// compared: those that are not alone in their racks.
	Slow     []string
	Compared int
	// Overlap is the share of an AllReduce, from 0 to 1, that ran while the ranks computed.
	Overlap float64
	// Predictions compare the cost model with AllReduces that were measured.
	Predictions []Prediction
}

// Prediction is an AllReduce on a ring, in seconds.
type Prediction struct {
	Bytes               int
	Predicted, Measured float64
}

// sizes are the arrays in bytes whose AllReduce is predicted.
var sizes = []int{64 << 10, 256 << 10, 1 << 20, 4 << 20, 16 << 20}

// Measure measures the hosts of a group. Its ranks must exchange messages, with the algorithm "flat"; ring is a group of the same
// ranks with the algorithm "ring". All ranks call it. It takes a few seconds for each doubling of the hosts, and more
// where links are slow.
func Measure(ctx context.Context, g, ring *allreduce.Group) (*Report, error) {
	s := &prober{g: g, minDuration: 100 * time.Millisecond}
	info := g.Info()
	sameLevels := true // all hosts tell their domains at the same levels
	for rank, host := range info.Hosts {
		names, location, node := parseLocation(info.Locations[rank])
		if node != "" { // pods of one node have names of their own
			host = node
		}
		if rank == 0 {
			s.names = names
		}
		sameLevels = sameLevels && slices.Equal(names, s.names)
		at := slices.Index(s.hosts, host)
		if at < 0 {
			at = len(s.hosts)
			s.hosts, s.locations, s.leader = append(s.hosts, host), append(s.locations, location), append(s.leader, rank)
		}
		s.hostOf = append(s.hostOf, at)
	}
	m, err := s.measureAll(ctx)
	if err != nil {
		return nil, err
	}
	r := &Report{}
	if !sameLevels || len(s.names) == 0 {
		if s.locations, err = s.broadcastRacks(ctx, m); err != nil {
			return nil, err
		}
		if s.names, r.Inferred = nil, s.locations[0] != ""; r.Inferred {
			s.names = []string{"rack"}
		}
	}
	levels, err := s.levels(ctx, m)
	if err != nil {
		return nil, err
	}
	var nodes []placement.Node
	for host, name := range s.hosts {
		slots := 0
		for _, h := range s.hostOf {
			if h == host {
				slots++
			}
		}
		nodes = append(nodes, placement.Node{Name: name, Location: s.locations[host], Slots: slots})
	}
	if r.Topology, err = placement.NewTopology(levels, nodes); err != nil {
		return nil, err
	}
	if r.Slow, r.Compared, err = s.findSlow(ctx, m); err != nil {
		return nil, err
	}
	if r.Predictions, err = predictions(ctx, ring, r.Topology, s.hostOf); err != nil {
		return nil, err
	}
	r.Overlap, err = overlap(ctx, ring)
	return r, err
}

// parseLocation takes a place such as "block=b1/rack=r7/node=n3" apart: into the names of its levels from the inside out, "b1/r7", and "n3".
func parseLocation(location string) (names []string, domains, node string) {
	var all []string
	for part := range strings.SplitSeq(location, "/") {
		level, domain, _ := strings.Cut(part, "=")
		switch {
		case domain == "": // nothing tells it
		case level == "node":
			node = domain
		default:
			names, all = append([]string{level}, names...), append(all, domain)
		}
	}
	return names, strings.Join(all, "/"), node
}

// broadcastRacks is what rank 0 makes of the measurements, for all.
func (s *prober) broadcastRacks(ctx context.Context, m matrix) ([]string, error) {
	racks := m.racks()
	if racks == nil {
		racks = make([]string, len(s.hosts))
	}
	text := make([]byte, 16*len(racks))
	for i, name := range racks {
		copy(text[16*i:], name)
	}
	if err := allreduce.Broadcast(ctx, s.g, text, 0); err != nil {
		return nil, err
	}
	for i := range racks {
		racks[i] = strings.TrimRight(string(text[16*i:16*i+16]), "\x00")
	}
	return racks, nil
}

// predictions measures the ring and asks the cost model.
func predictions(ctx context.Context, ring *allreduce.Group, t *placement.Topology, hostOf []int) (all []Prediction, err error) {
	if ring.Size() < 2 {
		return nil, nil
	}
	for _, bytes := range sizes {
		p := Prediction{Bytes: bytes, Predicted: t.AllReduce(hostOf, ring.Info().RingOrder, float64(bytes))}
		once, err := timeAllReduce(ctx, ring, bytes/4, 1)
		if err != nil {
			return nil, err
		}
		typical, err := timeAllReduce(ctx, ring, bytes/4, min(20, 3+int(time.Second/max(once, 1))))
		if err != nil {
			return nil, err
		}
		p.Measured = typical.Seconds()
		all = append(all, p)
	}
	return all, nil
}

// overlapBytes is the array in bytes during whose AllReduce the ranks compute.
const overlapBytes = 4 << 20

// overlap is the share of an AllReduce that takes no time while the ranks compute for as long as it takes.
func overlap(ctx context.Context, g *allreduce.Group) (float64, error) {
	if g.Size() < 2 {
		return 0, nil
	}
	x := make([]float32, overlapBytes/4)
	alone, err := timeAllReduce(ctx, g, len(x), 3)
	if err != nil {
		return 0, err
	}
	work := 1
	for compute(work) < alone {
		work *= 2
	}
	var fractions []float64
	for range 5 {
		if err := g.Barrier(ctx); err != nil { // ranks of one host share its processors
			return 0, err
		}
		computing := compute(work)
		if err := g.Barrier(ctx); err != nil {
			return 0, err
		}
		start := time.Now()
		pending, err := g.Start(ctx, allreduce.RequestOf(x, x, reduce.Sum))
		if err != nil {
			return 0, err
		}
		compute(work)
		if err := pending.Wait(ctx); err != nil {
			return 0, fmt.Errorf("measure the overlap: %w", err)
		}
		fractions = append(fractions, float64(computing+alone-time.Since(start))/float64(alone))
	}
	lowest := []float64{min(max(bench.Median(fractions), 0), 1)}
	err = allreduce.AllReduce(ctx, g, lowest, reduce.Min)
	return lowest[0], err
}

// compute adds numbers for a while and returns how long it took.
func compute(work int) time.Duration {
	start, x := time.Now(), 1.0
	for i := range work * 100000 {
		x += 1 / (x + float64(i))
	}
	if x < 0 { // never; the loop is not for nothing
		return 0
	}
	return time.Since(start)
}
