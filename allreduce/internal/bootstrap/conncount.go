package bootstrap

import (
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/extension"
)

// connBudget is the number of connections up to which a rank follows the advice of its transport for all
// peers. Each costs a handshake, a descriptor and buffers, and a call with many peers is parallel anyway.
const connBudget = 256

// exchangeConns sets m.advisedConns. The advice depends on a rank's link and on the other ranks of its
// machine, including those outside the group, so no other rank could derive it.
func (m *Mesh) exchangeConns(ctx context.Context) error {
	m.advisedConns = nil // they may belong to a transport that failed its test

	// All ranks take the same branch.
	decided := m.cfg.Conns != 0 || m.NICs != nil
	usesNetwork := m.size() > 1 && m.links.messages != m.links.memory
	if decided || !usesNetwork {
		return nil
	}

	own := 1
	if adviser, ok := m.Transport.(extension.ConnAdviser); ok {
		own = min(max(adviser.ConnsPerPeer(), 1), MaxConns)
	}
	advice, err := allGather(ctx, m, "number of connections", own)
	if err != nil {
		return err
	}

	for rank, conns := range advice {
		if conns < 1 {
			return fmt.Errorf("malformed number of connections from rank %d: %d", m.Health.LaunchRank(rank), conns)
		}
	}
	m.advisedConns = agreeOnConns(advice, m.RingOrder, m.rank())
	return nil
}

// agreeOnConns returns the number of connections between self and each rank, given the advice of all ranks.
// It is the same at both ends. ring is the ring order, or nil for rank order.
func agreeOnConns(advice, ring []int, self int) []int {
	size := len(advice)
	previous, next := (self+size-1)%size, (self+1)%size
	if ring != nil {
		position := slices.Index(ring, self)
		previous, next = ring[(position+size-1)%size], ring[(position+1)%size]
	}

	conns := make([]int, size)
	for peer := range conns {
		conns[peer] = min(advice[self], advice[peer]) // the slower end limits the rate
		if peer != previous && peer != next {
			conns[peer] = min(conns[peer], max(1, connBudget/size))
		}
	}
	return conns
}
