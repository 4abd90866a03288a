package health

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
)

// surveyOf returns the answers of a single group. A nil status stands for a rank that has not answered in time.
func surveyOf(statuses ...*status) survey {
	group := &answers{statuses: map[int]*status{}, overdue: true}
	for rank, s := range statuses {
		group.members = append(group.members, membership.Member{ID: fmt.Sprint(rank), LaunchRank: rank})
		if s != nil {
			group.statuses[rank] = s
		}
	}
	return survey{{}: group}
}

var barrier5 = call{Kind: collectiveCall, Op: "barrier", Seq: 5}

func inBarrier() *status {
	return &status{Running: 5, Begun: 5, Waiting: -1, Quiet: 10 * time.Second, Calls: []call{barrier5}}
}

func receiving(from int, r role) *status {
	return &status{Begun: 4, Quiet: time.Minute, Calls: []call{{Kind: peerCall, Op: "recv", Peers: []int{from}, Role: r}}}
}

func quietFor(d time.Duration) *status { return &status{Begun: 4, Quiet: d} }

func TestConclusion(t *testing.T) {
	outside := quietFor(time.Minute)
	active := quietFor(time.Second)
	activeListener := receiving(0, listens)
	activeListener.Quiet = time.Second
	gaveUp := func(age time.Duration) *status {
		s := receiving(0, blocks)
		s.Calls[0].Age = age
		return s
	}
	transferring := receiving(2, blocks)
	transferring.Calls[0].Underway = true

	tests := map[string]struct {
		others []*status // ranks 1 and up; rank 0 has been in the barrier for 10 s
		want   int
		reason string
	}{
		"all have entered":  {[]*status{inBarrier()}, -1, "all ranks have entered it"},
		"absent":            {[]*status{outside}, 1, "not entered by rank 1; its last collective was #4"},
		"absent and silent": {[]*status{nil, outside}, 2, "not entered by rank 2"},
		"silent":            {[]*status{inBarrier(), nil, nil}, 2, "no response from ranks 2, 3"},
		"waiting for silent": {
			[]*status{receiving(2, blocks), nil}, 2, "rank 1 waits in recv for rank 2; no response from rank 2",
		},
		"listener or silent": {[]*status{receiving(2, listens), nil}, -1, "the waits lead to ranks 1, 2"},
		"two listeners":      {[]*status{receiving(2, listens), receiving(1, listens)}, -1, "the waits lead to ranks 1, 2"},
		"own GPU":            {[]*status{{Running: 5, Begun: 5, Waiting: 1}}, 1, "Request.WaitEvent has not completed on rank 1"},
		"computing":          {[]*status{{Running: 4, Begun: 4, Op: "reduce", Waiting: -1}}, 1, "still in reduce #4 on rank 1"},
		"behind and waiting": {[]*status{{Running: 4, Begun: 4, Waiting: 2}, inBarrier()}, -1, "the network or a host is slow"},
		"slow message":       {[]*status{transferring, inBarrier()}, -1, "the network or a host is slow"},
		"gave up lately":     {[]*status{gaveUp(5 * time.Second)}, -1, "the ranks are waiting for each other"},
		"gave up long ago":   {[]*status{gaveUp(6 * time.Second)}, 1, "not entered by rank 1"},

		"stuck in a page fault": {
			[]*status{{Running: 5, Begun: 5, Op: "barrier", Waiting: -1}, {Running: 5, Begun: 5, Waiting: 1, Blocked: 6 * time.Second}},
			1, "still in barrier #5 on rank 1",
		},
		"transferring": {
			[]*status{inBarrier(), {Running: 5, Begun: 5, Waiting: 1, Blocked: 5 * time.Second}}, -1, "all ranks have entered it",
		},

		"quiet for half of the delay": {[]*status{quietFor(5 * time.Second)}, 1, "not entered by rank 1"},
		"quiet for slightly less":     {[]*status{quietFor(5*time.Second - 1)}, -1, "rank 1 was last in a call 5s ago"},
		"active and quiet":            {[]*status{active, outside}, 2, "the last collective of rank 2 was #4"},
		"active and silent":           {[]*status{nil, active}, -1, "rank 2 was last in a call 1s ago"},
		"active and listener":         {[]*status{receiving(0, listens), active}, -1, "rank 2 was last in a call 1s ago"},
		"active with a listener":      {[]*status{activeListener}, -1, "rank 1 was last in a call 1s ago"},
		"waiting for active": {
			[]*status{receiving(2, blocks), active}, -1, "rank 1 waits in recv for rank 2; rank 2 has not made the matching call",
		},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			late := surveyOf(append([]*status{inBarrier()}, test.others...)...).conclude(&barrier5, 10*time.Second)
			named := -1
			if late.member != nil {
				named = late.member.LaunchRank
			}
			assert.Equal(t, test.want, named)
			assert.Contains(t, late.reason, test.reason)
		})
	}
}

func TestRankThatHasLeftIsNotNamed(t *testing.T) {
	s := surveyOf(inBarrier(), nil)
	s[membership.Address{}].left = map[int]uint64{1: 4}

	late := s.conclude(&barrier5, time.Second)
	assert.Nil(t, late.member)
	assert.Equal(t, "rank 1 closed the group without making the matching call", late.reason)
}

func TestSilenceCountsOnlyOnceOverdue(t *testing.T) {
	s := surveyOf(inBarrier(), receiving(0, listens), nil)
	s[membership.Address{}].overdue = false

	late := s.conclude(&barrier5, time.Second)
	assert.False(t, late.final)
	assert.Nil(t, late.member)
}

func TestLongChainHasShortDescription(t *testing.T) {
	const size = 1000
	statuses := []*status{inBarrier()}
	for rank := 1; rank < size-1; rank++ {
		statuses = append(statuses, receiving(rank+1, blocks))
	}
	statuses = append(statuses, &status{Begun: 4, Quiet: time.Second})

	late := surveyOf(statuses...).conclude(&barrier5, time.Second)
	require.NotNil(t, late.member)
	assert.Equal(t, size-1, late.member.LaunchRank)
	assert.Less(t, len(late.reason), 500, late.reason)
}

// FuzzStatus checks that no reply of a peer can crash the search or keep it from ending.
func FuzzStatus(f *testing.F) {
	encode := func(s *status) string {
		text, _ := json.Marshal(s)
		return string(text)
	}
	f.Add(encode(receiving(2, blocks)), encode(receiving(1, listens)))
	f.Add(encode(receiving(-7, mayListen)), encode(inBarrier()))
	f.Add(`{"Calls":[{"Kind":2},{"Kind":3},{"Kind":9}]}`, `{"Running":3,"Waiting":99}`)

	f.Fuzz(func(t *testing.T, first, second string) {
		s := surveyOf(inBarrier(), nil, nil)
		group := s[membership.Address{}]
		group.add(membership.Answers{Members: group.members, Replies: map[int]string{1: first, 2: second}})
		assert.NotEmpty(t, s.conclude(&barrier5, time.Second).reason)
	})
}
