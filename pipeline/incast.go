package pipeline

import "time"

// If several hosts send to one at full speed, the switch has to queue the excess, which is called incast. A
// switch with small buffers drops it, and a sender that loses its last packets waits 200 ms for a timeout.
//
// A rank that has seen its packets get lost therefore paces its sends in Gather, Reduce and AllToAll. Each
// receiver has a budget: the bytes that all its senders together may have on their way to it. A sender's share
// of the budget is its credit. For example, if four ranks send equal blocks to a root with a budget of 64 KiB,
// each of them sends 16 KiB and then waits for an acknowledgment.
//
// Pacing begins only after a loss, because it costs CPU time. The first loss can therefore still cost a
// timeout. The senders share the budget, because giving each of them all of it causes more timeouts than not
// pacing at all. They do not take turns either, because a single sender cannot fill a link that limits the rate
// of each connection.
//
// Rings and chains are not paced, since each rank has only one sender. The plans that follow sites are not
// paced either. For those, the TCP transport shrinks its send buffers; see package transport/internal/balance.
//
// This file decides when to pace and how large the credit is. pacing.go moves the data.

const (
	// minBudget is the budget in bytes on a slow link with a short round trip. It is half of a small switch
	// buffer.
	minBudget = 64 << 10
	// maxBudget is the largest budget in bytes. It limits what a receiver that enters a call late has to buffer
	// for one sender.
	maxBudget = 16 << 20

	// maxShares is the largest number of shares into which a budget is divided, because smaller shares would make
	// the CPU the bottleneck. With more senders, each still gets 1/maxShares, and together they exceed the budget.
	maxShares = 8
	// minCredit is the size in bytes up to which a route is never paced.
	minCredit = minBudget / maxShares

	// A budget holds the bytes that the link carries in two round trips plus answerTime. The second round trip
	// leaves room to measure a higher rate, so that the budget can grow. answerTime allows for a busy process that
	// is slow to acknowledge.
	answerTime = time.Millisecond
	// The first budget fills a link of 1 Gbit/s.
	initialBytesPerS = 1e9 / 8
	// No rank paces if the round trip is maxPacedRoundTrip or longer. A credit that fills such a link overflows a
	// small switch buffer anyway, and the budget would take long to grow to it.
	maxPacedRoundTrip = 2 * time.Millisecond

	// lossMemory is how long a rank paces after a loss. If it has lost nothing more by then, it sends at full
	// speed again, which may cost another timeout.
	lossMemory = time.Minute
	// lossCheckInterval limits the cost of counting retransmissions, which is a system call per socket.
	lossCheckInterval = 50 * time.Millisecond
)

// incast holds what a rank has learned about the network in earlier calls.
type incast struct {
	retransmissions func() int // nil if no rank paces
	counted         int        // the latest result of retransmissions
	nextCheck       time.Time
	lost            bool      // the latest check has found new retransmissions
	peerLossUntil   time.Time // see notePeerLoss

	horizon time.Duration // the time for which a budget keeps the link busy
	initial int           // the budget with which every rank starts, in bytes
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

// notePeerLoss records that a peer has lost packets, which makes this rank pace for lossMemory too. A rank that
// does not pace sends no acknowledgments to a peer to which it also sends data, as in an AllToAll. That peer
// could then not pace either, and would keep losing packets.
//
// This rank does not report the peer's loss to other ranks as its own. If it did, ranks would keep renewing
// each other's pacing forever.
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

// noteDelivery records that the given bytes were sent and arrived within elapsed, and raises the budget to
// match that rate. The budget never falls, because a lower rate may be due to a late rank and not to the link.
func (in *incast) noteDelivery(bytes int, elapsed time.Duration) {
	if elapsed <= 0 {
		return
	}
	proven := float64(bytes) * in.horizon.Seconds() / elapsed.Seconds()
	in.budget = max(in.budget, int(min(proven, maxBudget)))
}

// creditFor returns the credit in bytes of the route of p, whose receiver has the given budget. The route
// carries the fraction part/whole of all the data that converges on that receiver.
func (p *pacer) creditFor(budget, part, whole int) int {
	share := max(float64(part)/float64(whole), 1.0/maxShares)

	// Between ranks that exchange blocks, the acknowledgments queue behind data, which doubles the round trip.
	if p.reverse != nil {
		share *= 2
	}
	return int(float64(budget) * share)
}
