package membership

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/rendezvous"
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

// A spare has replaced the only rank and then lost its lease. The restarted rank is a complete job by itself.
func TestNewRunWaitsForMissingSpare(t *testing.T) {
	const timeout = 10 * time.Second
	spare := Member{ID: "spare", LaunchRank: 1, WorldSize: 1, Standby: true}
	restartedRank := Member{ID: "rank", WorldSize: 1, Standby: true}
	restartedSpare := Member{ID: "new spare", Slot: 1, LaunchRank: 1, WorldSize: 1, Standby: true}

	// delay returns the time after which the candidates start a new run.
	delay := func(candidates ...Member) time.Duration {
		v := view{
			record:  entry[Record]{value: Record{Size: 1, Members: []Member{spare}}},
			present: map[string]*entry[presence]{},
		}
		for _, c := range candidates {
			v.present[c.ID] = &entry[presence]{value: presence{self: c, ready: true}}
		}

		tally := v.tally()
		start := time.Now()
		d := &reviewer{timeout: timeout, alarm: &alarm{now: start}}
		for tally.serveCandidates(1, timers{now: d.alarm.now, reviewer: d}) == nil {
			require.NotZero(t, d.alarm.next, "the coordinator would wait forever")
			d.alarm = &alarm{now: d.alarm.next}
		}
		return d.alarm.now.Sub(start)
	}

	require.Equal(t, timeout, delay(restartedRank))
	require.Zero(t, delay(restartedRank, restartedSpare))
}

// A copy of a join request arrives after its sender has joined and left. The sender's key is absent, as it was at first.
func TestDelayedJoinRequestIsRejected(t *testing.T) {
	m := newMachine(Member{ID: "joiner"}, Terms{})
	request := m.storeRequest()

	revisions := map[string]int64{}
	fails := func(c rendezvous.Cond) bool { return revisions[c.Key] != c.Revision }
	require.False(t, slices.ContainsFunc(request.conds, fails), "the original is rejected")

	revisions[recordKey] = 1
	require.True(t, slices.ContainsFunc(request.conds, fails), "the copy is accepted")
}

// The simulation ends a schedule after the first handover by an evicted rank, so it never evicts the successor.
func TestStoreMayEnd(t *testing.T) {
	members := []Member{{LaunchRank: 1}, {LaunchRank: 3}}
	tests := []struct {
		name           string
		starterEvicted bool
		successor      *simProcess
		want           bool
	}{
		{name: "the rank that started the store has not been evicted"},
		{name: "that rank has been evicted", starterEvicted: true, want: true},
		{name: "a member has taken over", starterEvicted: true, successor: &simProcess{rank: 3}},
		{name: "the successor has been evicted too", starterEvicted: true, successor: &simProcess{rank: 2}, want: true},
	}
	for _, test := range tests {
		client := &simClient{store: &simStore{successor: test.successor}}
		record := &Record{Members: members, StoreEnding: test.starterEvicted}
		if got := storeMayEnd(client, record); got != test.want {
			t.Errorf("%s: storeMayEnd returned %v, want %v", test.name, got, test.want)
		}
	}
}

// A spare may be behind the same broken links as an evicted rank. If the embedded store ends with that rank, the
// group could not evict the spare as well.
func TestNoSpareIfLinkTestEvictsStoreHost(t *testing.T) {
	const size = 3
	tests := []struct {
		name        string
		evicted     int
		suspectLink []int
		minSize     int
		wantSpare   bool
	}{
		{name: "the store's rank is evicted", suspectLink: []int{0, 1}},
		{name: "another rank is evicted", evicted: 1, suspectLink: []int{0, 1}, wantSpare: true},
		{name: "no link is suspect", wantSpare: true},
		{name: "the spare is needed", suspectLink: []int{0, 1}, minSize: size, wantSpare: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := Record{ID: 1, Size: size, SuspectLink: test.suspectLink}
			r.MinSize = test.minSize
			spare := Member{ID: "spare", Slot: size, LaunchRank: size, WorldSize: size, Standby: true}
			present := map[string]*entry[presence]{spare.ID: {value: presence{self: spare, ready: true}}}
			for rank, id := range []string{"a", "b", "c"} {
				r.Members = append(r.Members, Member{ID: id, Slot: rank, LaunchRank: rank, HostsStore: rank == 0})
				present[id] = &entry[presence]{value: presence{record: r.ID, voted: true, vote: Vote{Exclude: []int{test.evicted}}}}
			}

			v := view{record: entry[Record]{value: r}, present: present}
			tally := v.tally()
			tx := tally.commit()
			require.NotNil(t, tx)

			var next Record
			i := slices.IndexFunc(tx.ops, func(op rendezvous.Op) bool { return op.Key == recordKey })
			require.NoError(t, decode(tx.ops[i].Value, &next))
			if got := next.Rank(spare.ID) >= 0; got != test.wantSpare {
				t.Errorf("the spare is admitted: %v, want %v", got, test.wantSpare)
			}
		})
	}
}
