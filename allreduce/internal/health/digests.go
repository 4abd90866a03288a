package health

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
)

// maxLead is the number of collectives by which a rank may be ahead of the others, and still be compared with them when
// their group is replaced. The log of operations remembers a few more.
const maxLead = 2*record.RingSize - 12

// History returns this rank's collectives, for the comparison when the group ends. No collective may be running or begin
// during the call.
func (b *blamer) History() membership.History {
	h := b.RecentHistory()
	h.Digests = b.ops.Digests(maxLead)
	return h
}

// RecentHistory is like History without the digests, and may be called at any time.
func (b *blamer) RecentHistory() membership.History {
	h := membership.History{LaunchRank: b.self(), Begun: b.ops.Begun()}
	for _, call := range b.ops.Calls(maxLead + 1) {
		h.Latest = max(h.Latest, call.Seq)
		call.Seq = 0 // the calls of a loop are then equal, and take space in the store only once
		var encoded [wire.FingerprintSize]byte
		call.Put(encoded[:])
		h.Calls = append(h.Calls, string(encoded[:]))
	}
	return h
}

// parseCall decodes an element of membership.History.Calls, which describes collective seq.
func parseCall(text string, seq uint64) (call wire.Fingerprint, ok bool) {
	if len(text) != wire.FingerprintSize {
		return call, false
	}
	call, err := wire.ParseFingerprint([]byte(text))
	call.Seq = seq
	return call, err == nil
}

// latestOf returns the latest calls of full, together with its summary.
func latestOf(full *membership.History) history {
	h := history{Rank: full.LaunchRank, count: full.Begun}
	if len(full.Digests) > 0 {
		h.digest = full.Digests[0]
	}

	for age, text := range slices.Backward(full.Calls[:min(len(full.Calls), historyLength)]) {
		if call, ok := parseCall(text, full.Latest-uint64(age)); ok {
			h.add(call)
		}
	}
	return h
}

// ExplainMismatch returns the errs.ErrMismatch for m.
func (b *blamer) ExplainMismatch(m *membership.Mismatch) error {
	first, hasFirst := parseCall(m.Calls[0], m.Seq)
	second, hasSecond := parseCall(m.Calls[1], m.Seq)
	switch {
	case !hasFirst || !hasSecond:
		return fmt.Errorf("%w: %s", errs.ErrMismatch, m.Error())
	case m.LaunchRanks[0] < m.LaunchRanks[1]:
		return b.mismatchError(m.LaunchRanks[0], first, m.LaunchRanks[1], second)
	default:
		return b.mismatchError(m.LaunchRanks[1], second, m.LaunchRanks[0], first)
	}
}
