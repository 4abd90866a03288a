package membership

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// A spare that arrives after the group has shrunk takes the vacant slot, whichever it is.
func TestLateSpareTakesVacantSlot(t *testing.T) {
	const size = 3
	spare := Member{ID: "spare", Slot: size, LaunchRank: size, WorldSize: size, Standby: true}
	for vacant := range size {
		survivors := slices.Delete(recordOf(1, size).Members, vacant, vacant+1)
		v := view{
			record:  entry[Record]{value: Record{Size: size, Members: survivors}},
			present: map[string]*entry[presence]{spare.ID: {value: presence{self: spare, ready: true}}},
		}

		members := v.admit(survivors, false)
		require.Len(t, members, size, "slot %d is vacant", vacant)
		require.Equal(t, spare.ID, members[vacant].ID)
		require.Equal(t, vacant, members[vacant].Slot)
	}
}
