package links

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/observe"
)

const (
	latency = 20 * time.Microsecond
	// nic is a bandwidth in GB/s at which the first message size is large enough, which keeps tests fast.
	nic = 0.04
)

// A rankPair holds two ranks in ascending order.
type rankPair [2]int

// A fakeNetwork gives the links between in-process ranks a latency and a bandwidth. As their observer,
// it delays each AllReduce of a pair in virtual time. Everything else takes no time.
type fakeNetwork struct {
	// locations holds the location of each rank. Rank r has the host name "h" followed by r.
	locations []string
	// bandwidth returns the GB/s of a link in its nth measurement, from 1. The default is nic.
	bandwidth func(link rankPair, n int) float64
	// distance returns the latency of a link in addition to the constant. The default is 0.
	distance func(link rankPair) time.Duration

	mu           sync.Mutex
	members      map[string][]int   // of each pair, by group ID
	measurements map[rankPair]int   // number of them so far
	bulkCalls    map[rankPair][]int // the bytes of each call of the bandwidth tests
}

func (n *fakeNetwork) WantsSpans() bool { return false }

func (n *fakeNetwork) Observe(_ context.Context, e observe.Event) {
	if !e.Group.Subgroup {
		return
	}

	switch e.Kind {
	case observe.GroupOpened:
		n.addMember(e.Group)
	case observe.OperationStarted:
		link, measurement := n.addCall(e.Group, e.Operation.Bytes)
		bytesPerNanosecond := n.bandwidth(link, measurement)
		<-time.After(latency + n.distance(link) + time.Duration(float64(e.Operation.Bytes)/bytesPerNanosecond))
	}
}

func (n *fakeNetwork) addMember(pair *observe.Group) {
	n.mu.Lock()
	defer n.mu.Unlock()

	members := append(n.members[pair.ID], pair.LaunchRank)
	slices.Sort(members)
	n.members[pair.ID] = members
	if len(members) == 2 {
		n.measurements[rankPair(members)]++
	}
}

// addCall records a call of pair. Split has returned by then, so both members are known.
func (n *fakeNetwork) addCall(pair *observe.Group, bytes int) (link rankPair, measurement int) {
	n.mu.Lock()
	defer n.mu.Unlock()

	link = rankPair(n.members[pair.ID])
	if bytes >= firstSize*elementSize && pair.Rank == 0 {
		n.bulkCalls[link] = append(n.bulkCalls[link], bytes)
	}
	return link, n.measurements[link]
}

// run calls f on all ranks. It also passes their events to observers.
func (n *fakeNetwork) run(t *testing.T, f func(context.Context, *prober) error, observers ...observe.Observer) {
	t.Helper()
	n.members = map[string][]int{}
	n.measurements = map[rankPair]int{}
	n.bulkCalls = map[rankPair][]int{}
	if n.bandwidth == nil {
		n.bandwidth = func(rankPair, int) float64 { return nic }
	}
	if n.distance == nil {
		n.distance = func(rankPair) time.Duration { return 0 }
	}

	var hostNames []string
	for rank := range n.locations {
		hostNames = append(hostNames, fmt.Sprint("h", rank))
	}
	configure := allreducetest.Configure(func(c *allreduce.Config) {
		c.Observer = observe.Multi(append([]observe.Observer{n}, observers...)...)
		c.Logger = slog.New(slog.DiscardHandler)
	})

	synctest.Test(t, func(t *testing.T) {
		allreducetest.Run(t, len(n.locations), func(ctx context.Context, g *allreduce.Group) error {
			p, err := newProber(g, hostNames, n.locations)
			if err != nil {
				return err
			}
			return f(ctx, p)
		}, allreducetest.InProcess(), configure)
	})
}

// survey returns the report of prober.survey, which must be the same on all ranks.
func (n *fakeNetwork) survey(t *testing.T) *Report {
	t.Helper()
	reports := make([]*Report, len(n.locations))
	n.run(t, func(ctx context.Context, p *prober) (err error) {
		reports[p.g.Rank()], err = p.survey(ctx)
		return err
	})

	for _, r := range reports {
		assert.Equal(t, reports[0], r)
	}
	return reports[0]
}
