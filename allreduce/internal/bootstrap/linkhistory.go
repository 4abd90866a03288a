package bootstrap

import (
	"context"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// A linkHistory holds what the groups of one Join have learned on this rank about broken links. They share it
// because they use the same links: a program may see a failure in a subgroup, shrink the parent, and split that
// again. It is safe for concurrent use.
type linkHistory struct {
	// suspect is the latest link that may have aborted a group, or nil.
	suspect atomic.Pointer[suspectLink]
	// avoided is the membership.NetworkSet of the latest group. Each rank publishes it in its member record, so that
	// the next group avoids the same networks, even on ranks that have just joined.
	avoided atomic.Uint32
}

// A suspectLink holds the member IDs of the ends of a link.
type suspectLink [2]string

func (h *linkHistory) avoidedNetworks() membership.NetworkSet {
	return membership.NetworkSet(h.avoided.Load())
}

// avoidNetworks keeps the connections of cs and of later groups off the given networks.
func (cs *Connections) avoidNetworks(networks membership.NetworkSet) {
	cs.avoided = networks
	cs.cfg.history.avoided.Store(uint32(networks))
}

// avoidedByAny returns the networks that any of the members avoids.
func avoidedByAny(members []member) membership.NetworkSet {
	var avoided membership.NetworkSet
	for rank := range members {
		avoided |= members[rank].Avoided
	}
	return avoided
}

// noteSuspectLink makes the next Shrink of any related group test the links, if a broken link has aborted cs.
func (cs *Connections) noteSuspectLink() {
	abort := cs.Generation.State().Abort
	if abort == nil || !abort.Kind.IsOfLink() {
		return
	}

	a := abort.Reporter
	b := abort.Rank
	if min(a, b) < 0 || max(a, b) >= cs.size() { // the ranks come from another process, so validate them
		return
	}
	members := cs.Generation.Members
	cs.cfg.history.suspect.Store(&suspectLink{members[a].ID, members[b].ID})
}

// hasUntestedTimeout reports whether the group uses a network, and a call in any related group has timed out on
// this rank since cs was formed. Shrink then tests the links, because a broken link may be the cause: a
// deadline that is shorter than the peer timeout expires before the transport can report a stalled link.
func (cs *Connections) hasUntestedTimeout() bool {
	return cs.Health.Timeouts() != cs.knownTimeouts && cs.usesNetwork()
}

// untestedSuspect returns the ranks of a link that has become suspect since cs was formed, or nil.
func (cs *Connections) untestedSuspect() []int {
	suspect := cs.cfg.history.suspect.Load()
	if suspect == cs.knownSuspect {
		return nil
	}

	a := cs.Generation.Rank(suspect[0])
	b := cs.Generation.Rank(suspect[1])
	if a < 0 || b < 0 { // this group does not have the link
		return nil
	}
	return []int{a, b}
}

// networksOf returns the address of the listener at addr on each network that tr uses to reach it. There is at
// least one.
func networksOf(tr transport.Transport, addr string) []string {
	multi, ok := tr.(extension.Multinetwork)
	if !ok {
		return []string{addr}
	}
	addrs := multi.Networks(addr)
	return addrs[:min(len(addrs), membership.MaxNetworks)]
}

// dialAvoiding is like tr.Dial, but the connection does not use the avoided networks. If the two ranks have no other
// network in common, it uses their first one; see [membership.LinkFault].
func dialAvoiding(ctx context.Context, tr transport.Transport, addr string, peer transport.Peer, avoided membership.NetworkSet) (
	transport.Conn, error,
) {
	multi, ok := tr.(extension.Multinetwork)
	if !ok || avoided == 0 {
		return tr.Dial(ctx, addr, peer)
	}
	common := len(networksOf(tr, addr))
	if common == 1 {
		return tr.Dial(ctx, addr, peer)
	}

	var networks []int
	for network := range common {
		if !avoided.Has(network) {
			networks = append(networks, network)
		}
	}
	if len(networks) == 0 {
		networks = []int{0}
	}
	return multi.DialOn(ctx, addr, peer, networks)
}
