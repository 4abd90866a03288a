package health

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
)

// blamerAfter returns the blamer of a rank that has started a collective with each of the roots.
func blamerAfter(roots ...uint32) *blamer {
	b := newTestBlamer()
	for i, root := range roots {
		template := &record.Template{Fingerprint: wire.Fingerprint{Root: root}}
		b.ops.Announce(uint64(i+1), &record.Collective{Template: template})
	}
	return b
}

func TestHistoriesAreComparedWhereTheyOverlap(t *testing.T) {
	h := blamerAfter(0, 1, 2).history()
	assert.NoError(t, blamerAfter(0, 1).findMismatch(&h))
	assert.NoError(t, blamerAfter(0, 1, 2, 0).findMismatch(&h))
	assert.ErrorContains(t, blamerAfter(0, 0, 0).findMismatch(&h), "#2", "the first difference")
}

// A rank that is further behind than a history reaches has to compare its call itself.
func TestQueryOfDistantRankReplacesNoComparison(t *testing.T) {
	asked := &query{History: blamerAfter(make([]uint32, historyLength+1)...).history()}
	for seq, want := range map[uint64]bool{1: false, 2: true} {
		clock := &collectiveClock{seq: seq}
		clock.sawQuery(asked)
		assert.Equal(t, want, clock.queried, "collective %d", seq)
	}
}

func FuzzQuery(f *testing.F) {
	text, _ := json.Marshal(query{History: blamerAfter(0, 2).history()})
	f.Add(string(text))

	b := blamerAfter(0, 1)
	f.Fuzz(func(t *testing.T, text string) {
		asked := parseQuery(text)
		assert.NotEmpty(t, b.describeClose(&asked.History))
		if err := b.findMismatch(&asked.History); err != nil {
			assert.ErrorIs(t, err, errs.ErrMismatch)
		}
	})
}
