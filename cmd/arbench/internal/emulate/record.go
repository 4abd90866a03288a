package emulate

import (
	"cmp"
	"math"
	"runtime"
	"time"
)

// The limits within which the machine counts as carrying a network.
//
// If the machine is too slow for the emulated network, the CPU limits all libraries and makes them look alike.
// Punctual packets alone prove nothing, because ranks that lack CPU time send more slowly, and the switch then keeps
// up easily. The limit on CPU time is the load at which a ring AllReduce on two cores begins to fall behind the time
// that the emulated links alone would need.
const (
	// maxLateness limits the lateness of the packets, as a share of their delay and transmission. They may
	// lose as much again before the switch reads them, which it cannot measure.
	maxLateness = 0.15
	// maxLoad limits the switch's share of a CPU while all links are busy, so that its work overlaps with theirs.
	maxLoad = 0.75
	// maxExposedLoad limits that share while the links are idle, so that its work adds to the delay.
	maxExposedLoad = 0.2

	// headroom is the factor by which [Spec.Feasible] stays within those limits. A slower network costs more
	// per byte, because the switch sleeps between its packets.
	headroom = 2
)

// A Record holds the totals of the switch over some period.
type Record struct {
	Packets int64 // that it delivered

	// The sums over those packets.
	Delay        time.Duration // between their hosts
	Transmission time.Duration // for which they occupied the sender's link
	Lateness     time.Duration // because the switch was waiting for a CPU, or busy with other packets

	Active time.Duration // during which any packet was on its way
	CPU    time.Duration // that the switch took
}

// Since returns the part of r that follows an earlier record of the same network.
func (r Record) Since(earlier Record) Record {
	return Record{
		Packets:      r.Packets - earlier.Packets,
		Delay:        r.Delay - earlier.Delay,
		Transmission: r.Transmission - earlier.Transmission,
		Lateness:     r.Lateness - earlier.Lateness,
		Active:       r.Active - earlier.Active,
		CPU:          r.CPU - earlier.CPU,
	}
}

// MeanLateness returns the lateness per packet.
func (r Record) MeanLateness() time.Duration { return r.Lateness / time.Duration(max(r.Packets, 1)) }

// Load returns the share of a CPU that the switch took while it had packets. Without a delay, it works
// mostly before and after a packet is on its way, which counts as a full CPU.
func (r Record) Load() float64 { return float64(r.CPU) / float64(max(r.Active, r.CPU, 1)) }

// Strain returns how close the machine came to its limits during r, which is 0 without packets. Above 1 it
// did not carry the network s: the packets were late, or the switch took too much CPU time.
//
// Low lateness is not sufficient, because ranks that lack CPU time send more slowly. The limits on
// the switch leave enough for ranks that only copy and add. They do not show whether a library needs more.
func (s Spec) Strain(r Record) float64 {
	if r.Packets == 0 {
		return 0
	}

	allowedLateness := maxLateness * float64(r.Delay+r.Transmission)

	linksBusy := s.linksBusy(r)
	linksIdle := max(float64(r.Active)-linksBusy, 0)
	allowedCPU := loadLimit()*linksBusy + maxExposedLoad*linksIdle

	return max(float64(r.Lateness)/allowedLateness, float64(r.CPU)/allowedCPU)
}

// Feasible returns s with lower rates, at which the machine can probably carry the traffic of r with any
// delays. The strain of r must exceed 1.
func (s Spec) Feasible(r Record) Spec {
	// A lower rate lengthens only the transmissions, so they alone must cover the lateness and the CPU time.
	byLateness := float64(r.Lateness) / (maxLateness * float64(r.Transmission))
	byLoad := float64(r.CPU) / (loadLimit() * s.linksBusy(r))
	factor := headroom * max(byLateness, byLoad)

	for _, rate := range []*float64{&s.Gbit, &s.Flow, &s.Uplink} {
		if *rate > 0 {
			*rate = roundRate(*rate / factor)
		}
	}
	if s.Uplink > float64(s.Hosts)*s.Gbit { // because of the rounding
		s.Uplink = roundRate(float64(s.Hosts) * s.Gbit)
	}
	return s
}

// linksBusy returns the nanoseconds for which the average link was busy during r.
func (s Spec) linksBusy(r Record) float64 { return float64(r.Transmission) / float64(s.Hosts) }

// loadLimit returns maxLoad, or half of it if there is no other CPU for the ranks, which need as much again.
func loadLimit() float64 {
	if runtime.NumCPU() == 1 {
		return maxLoad / 2
	}
	return maxLoad
}

// roundRate rounds gbit down to a whole number of Mbit/s with at most two significant digits, but not to 0.
func roundRate(gbit float64) float64 {
	mbit := max(math.Floor(1000*gbit), 1)
	unit := math.Pow10(max(int(math.Log10(mbit))-1, 0))
	return math.Floor(mbit/unit) * unit / 1000
}

// transmissionTime returns the time for which some bytes occupy a link with the given rate. It is positive.
func transmissionTime(bytes int, gbit float64) time.Duration {
	return time.Duration(math.Ceil(float64(8*bytes) / gbit))
}

// linuxSendBuffer is the kernel's default limit on a TCP send buffer, in bytes.
const linuxSendBuffer = 4 << 20

// QueueDelay returns the time in which the slowest link carries one connection's full send buffer.
func (s Spec) QueueDelay() time.Duration {
	return transmissionTime(linuxSendBuffer, min(s.Gbit, cmp.Or(s.Uplink, s.Gbit)))
}

// delay returns the one-way delay between two hosts, given by their indexes.
func (s Spec) delay(from, to int) time.Duration {
	if s.crossesSites(from, to) {
		return s.Latency + s.Distance
	}
	return s.Latency
}
