package pipeline

import "time"

// If several hosts send to one at full speed, the switch has to queue the excess. One with small buffers drops it, and a
// sender that loses its last packets waits 200 ms for a timeout. A rank that has seen its packets get lost therefore
// paces its sends in Gather, Reduce and AllToAll: each has credit, which is a share of its receiver's budget.
// This file decides when to pace and how large the credit is. pacing.go moves the data.

const (
	// minBudget is the budget in bytes on a slow and short link. It is half the smallest buffer that we have tested.
	minBudget = 64 << 10
	// maxBudget limits what a late receiver has to buffer for one sender.
	maxBudget = 16 << 20

	// maxShares is the most parts into which a budget is divided. Less credit would make the CPU the bottleneck, so
	// any further senders exceed the budget.
	maxShares = 8
	// minCredit is the size in bytes up to which a route is never paced.
	minCredit = minBudget / maxShares

	// A budget lasts for two round trips, so that it can grow, and for the time in which busy processes answer.
	answerTime = time.Millisecond
	// The first budget fills a link of 1 Gbit/s.
	initialBytesPerS = 1e9 / 8
	// From maxPacedRoundTrip on, credit that fills the link overflows a small buffer anyway, and takes long to find.
	maxPacedRoundTrip = 2 * time.Millisecond

	// lossMemory is how long a rank paces after a loss. Finding out that it must go on may cost one timeout.
	lossMemory = time.Minute
	// lossCheckInterval limits the cost of counting retransmissions, which is a system call per socket.
	lossCheckInterval = 50 * time.Millisecond
)

// incast holds what a rank has learned about the network in earlier calls.
type incast struct {
	retransmissions func() int // nil if no rank paces
	counted         int        // its latest result
	nextCheck       time.Time
	lost            bool      // that result was news
	peerLossUntil   time.Time // see notePeerLoss

	horizon time.Duration // the time for which a budget keeps the link busy
	initial int           // the budget of any rank at first
	budget  int           // of this rank
}

func newIncast(cfg *Config) incast {
	if cfg.RoundTrip >= maxPacedRoundTrip {
		return incast{}
	}

	initial := max(int(initialBytesPerS*cfg.RoundTrip.Seconds()), minBudget)
	return incast{
		retransmissions: cfg.Retransmissions,
		horizon:         2*cfg.RoundTrip + answerTime,
		initial:         initial,
		budget:          initial,
	}
}

// shouldPace reports whether this rank or a peer has lost packets lately.
func (in *incast) shouldPace() bool {
	return in.hasLostPackets() || time.Now().Before(in.peerLossUntil)
}

// notePeerLoss makes this rank pace too. Otherwise it would send no acknowledgments to the peers with which it exchanges
// blocks, and their packets would keep getting lost. It does not pass the news on, so that pacing ends.
func (in *incast) notePeerLoss() { in.peerLossUntil = time.Now().Add(lossMemory) }

// hasLostPackets reports whether the latest check has counted new retransmissions. A positive result lasts for
// lossMemory.
func (in *incast) hasLostPackets() bool {
	now := time.Now()
	if now.Before(in.nextCheck) {
		return in.lost
	}

	count := in.retransmissions()
	in.lost = count > in.counted
	in.counted = count

	in.nextCheck = now.Add(lossCheckInterval)
	if in.lost {
		in.nextCheck = now.Add(lossMemory)
	}
	return in.lost
}

// noteDelivery raises the budget, given that so many bytes were sent and arrived within elapsed. The budget never falls,
// because a lower rate may be due to a late rank.
func (in *incast) noteDelivery(bytes int, elapsed time.Duration) {
	if elapsed <= 0 {
		return
	}
	proven := float64(bytes) * in.horizon.Seconds() / elapsed.Seconds()
	in.budget = max(in.budget, int(min(proven, maxBudget)))
}

// creditFor returns the credit in bytes of the route of p, whose receiver has the given budget. The route carries part
// of the whole that converges there.
func (p *pacer) creditFor(budget, part, whole int) int {
	share := max(float64(part)/float64(whole), 1.0/maxShares)

	// Between ranks that exchange blocks, the acknowledgments queue behind data, which doubles the round trip.
	if p.reverse != nil {
		share *= 2
	}
	return int(float64(budget) * share)
}
