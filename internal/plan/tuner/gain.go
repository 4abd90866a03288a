package tuner

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A Gain is the estimated speedup of one call from a measured profile.
type Gain struct {
	Collective schedule.Collective
	Bytes      int
	Factor     float64
}

// ProfileGain estimates how much a group on TCP would gain from measuring a profile, and returns the collective
// and size that would gain most. The query q describes a large call that has just run, and elapsed is its
// duration. ProfileGain infers the real network from that duration and from q.Path.RoundTrip. The result is zero
// if the call was too short to reveal the rate of the network.
func ProfileGain(q Query, elapsed time.Duration) Gain {
	defaults, measured := Default(), Default()
	q.Network = defaults.NewNetwork(&q, nil, nil)
	link, ok := defaults.inferLink(&q, elapsed.Nanoseconds())
	if !ok {
		return Gain{}
	}
	measured.Network = link
	network := measured.NewNetwork(&q, nil, nil)

	var largest Gain
	for _, collective := range schedule.Collectives() {
		for bytes := 4 << 10; bytes <= 64<<20; bytes *= 4 {
			q.Collective = collective
			q.Bytes = bytes
			profiled := q
			profiled.Network = network

			// These cannot fail: every collective has an algorithm for any group.
			before, _ := defaults.Choose(q)
			after, _ := measured.Choose(profiled)
			factor := float64(measured.Estimate(&profiled, before.Algorithm)) / float64(after.CostNS)
			if factor > largest.Factor {
				largest = Gain{Collective: collective, Bytes: bytes, Factor: factor}
			}
		}
	}
	return largest
}

// inferLink returns the link on which q would take elapsedNS. ok is false if the transfer accounts for at most
// a quarter of that time, which then says too little about the rate.
func (p *Profile) inferLink(q *Query, elapsedNS int64) (link Link, ok bool) {
	choice, err := p.Choose(*q)
	if err != nil {
		return Link{}, false
	}

	link = p.Network
	link.LatencyNS = min(max(link.LatencyNS, q.Path.RoundTrip.Nanoseconds()/2), maxNS)
	transferNS := min(elapsedNS, maxNS) - newEstimate(p, q, link).cost(&algorithms[indexOf(choice.Algorithm)], 0)
	link.PSPerByte = min(1000*transferNS/max(q.Network.Traffic(q, choice.Algorithm, 0), 1), maxPS)
	return link, transferNS > max(elapsedNS/4, 0)
}
