package topo

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/internal/net/railmatch"
	"github.com/ringo-ccl/ringo/transport"
)

// An Offer lists the rails of the sender's host, and says which of them the sender prefers. It is the first
// message that each end sends when it sets up a connection. From the two offers, the ends select ports that
// can reach each other. See docs/internals/wire.md for the layout.
type Offer struct {
	policy    CrossNIC
	own       int      // index of the sender's preferred rail
	networks  []uint32 // checksum of each rail's Port.Network, or noNetwork
	positions []byte   // Port.Position of each rail
}

const (
	offerMagic      = 0x4f6e5202 // version 2, "RnO"
	offerHeaderSize = 8
	checksumSize    = 4
	bytesPerRail    = checksumSize + 1
	// MaxControlMessage is the maximum length in bytes of a message on the control connection.
	MaxControlMessage = 512
	// maxRails is the number of rails that fit into an offer.
	maxRails = (MaxControlMessage - offerHeaderSize) / bytesPerRail
)

// noNetwork is the entry of a rail that cannot be used. It keeps the indices of the other rails valid.
const noNetwork = math.MaxUint32

// NewOffer returns a rank's offer for the connection with the given index. Connections use the rank's
// own rails round-robin.
func NewOffer(policy CrossNIC, a Assignment, index int) Offer {
	own := a.OwnRails()
	o := Offer{policy: policy, own: own[index%len(own)]}
	for _, p := range a.Rails {
		network := uint32(noNetwork)
		if p.Usable() {
			network = min(crc32.ChecksumIEEE([]byte(p.Network)), noNetwork-1)
		}
		o.networks = append(o.networks, network)
		o.positions = append(o.positions, byte(p.Position))
	}
	return o
}

// Encode returns o as a message.
func (o Offer) Encode() []byte {
	const reserved = 0
	b := binary.LittleEndian.AppendUint32(nil, offerMagic)
	b = append(b, byte(o.policy), byte(o.own), byte(len(o.networks)), reserved)
	for _, network := range o.networks {
		b = binary.LittleEndian.AppendUint32(b, network)
	}
	return append(b, o.positions...)
}

// ParseOffer decodes and validates a message from a peer.
func ParseOffer(b []byte) (Offer, error) {
	if len(b) < offerHeaderSize {
		return Offer{}, malformedOffer(b)
	}

	magic := binary.LittleEndian.Uint32(b[0:])
	policy := CrossNIC(b[4])
	own := int(b[5])
	numRails := int(b[6])
	reserved := b[7]
	rails := b[offerHeaderSize:]

	validHeader := magic == offerMagic && policy <= CrossNICAlways && reserved == 0
	validRails := own < numRails && len(rails) == numRails*bytesPerRail
	if !validHeader || !validRails {
		return Offer{}, malformedOffer(b)
	}

	checksums := rails[:numRails*checksumSize]
	o := Offer{policy: policy, own: own, positions: rails[len(checksums):]}
	for checksum := range slices.Chunk(checksums, checksumSize) {
		o.networks = append(o.networks, binary.LittleEndian.Uint32(checksum))
	}
	if !o.has(own) {
		return Offer{}, malformedOffer(b)
	}
	return o, nil
}

func malformedOffer(b []byte) error {
	return fmt.Errorf("%w: rail offer %x is malformed or from another version", transport.ErrProtocol, b)
}

// has reports whether the sender can use a rail.
func (o Offer) has(rail int) bool { return o.networks[rail] != noNetwork }

// count returns the number of rails that the sender can use, and that of their networks.
func (o Offer) count() (rails, networks int) {
	for rail, network := range o.networks {
		if !o.has(rail) {
			continue
		}
		rails++
		if !slices.Contains(o.networks[:rail], network) {
			networks++
		}
	}
	return rails, networks
}

func (o Offer) port(rail int) railmatch.Port {
	return railmatch.Port{Network: strconv.Itoa(int(o.networks[rail])), Position: int(o.positions[rail])}
}

// match compares one of the sender's rails with a port of the other end.
func (o Offer) match(rail int, other railmatch.Port) railmatch.Grade {
	if !o.has(rail) {
		return railmatch.Unrelated
	}
	return railmatch.Match(o.port(rail), other)
}

// bestMatch returns the highest grade that one of the sender's rails has with any usable rail of other.
func (o Offer) bestMatch(rail int, other Offer) railmatch.Grade {
	best := railmatch.Unrelated
	for theirs := range other.networks {
		if other.has(theirs) {
			best = max(best, o.match(rail, other.port(theirs)))
		}
	}
	return best
}

// SelectRail returns the local rail of a connection. order lists the local rails by preference.
//
// Both ends call it with the same two offers, so they agree without another message. Exactly one end leads.
// The leader's CrossNIC policy applies, and the leader keeps its own rail if possible.
//
// For example, let both hosts have rail 0 in one subnet and rail 1 in another. The leader's own rail is 0,
// and the follower's is 1. With the default policy, the follower switches to rail 0 of its host. If all rails
// were in one subnet, each end would keep its own.
func SelectRail(local, remote Offer, leads bool, order []int) int {
	leader, follower := local, remote
	if !leads {
		leader, follower = remote, local
	}
	required := requiredGrade(leader, follower)
	if required == railmatch.Unrelated {
		return local.own
	}

	// One end selects a port for which the other has a match, and the other end follows.
	rail, ofLeader := firstMatchable(leader, follower, required)
	if ofLeader == leads {
		return rail
	}
	suits := func(own int) bool { return local.match(own, remote.port(rail)) >= required }
	if suits(local.own) {
		return local.own
	}
	return order[slices.IndexFunc(order, suits)]
}

// firstMatchable selects the rail that one end uses, and that the other end must then match. It returns the
// leader's own rail if the follower has a match of the required grade for it. Otherwise it tries the
// follower's own rail, and then the leader's other rails. ofLeader reports whose rail it is. The offers must
// have such a match.
func firstMatchable(leader, follower Offer, required railmatch.Grade) (rail int, ofLeader bool) {
	if leader.bestMatch(leader.own, follower) >= required {
		return leader.own, true
	}
	if follower.bestMatch(follower.own, leader) >= required {
		return follower.own, false
	}

	for leader.bestMatch(rail, follower) < required {
		rail++
	}
	return rail, true
}

// requiredGrade returns how well the two ports of a connection must match in order to reach each other. If
// it is railmatch.Unrelated, both ends keep their own rails and rely on a route.
func requiredGrade(leader, follower Offer) railmatch.Grade {
	best := railmatch.Unrelated
	for rail := range leader.networks {
		best = max(best, leader.bestMatch(rail, follower))
	}

	leaderRails, leaderNetworks := leader.count()
	followerRails, followerNetworks := follower.count()
	networkPerRail := leaderNetworks == leaderRails && followerNetworks == followerRails
	networkPerHost := leaderNetworks == 1 && followerNetworks == 1

	switch {
	case leader.policy == CrossNICAlways:
		return railmatch.Unrelated
	case leader.policy == CrossNICNever && !networkPerRail:
		return best // isolated rails may look like one network
	case networkPerHost:
		return railmatch.Unrelated // nothing suggests that the rails differ
	default:
		return min(best, railmatch.SameNetwork)
	}
}
