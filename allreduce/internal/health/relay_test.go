package health

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Without the store, rank 1 sees rank 2 disappear just before it hears why.
func TestCauseArrivesAfterTheDisconnect(t *testing.T) {
	for _, symptom := range []error{transport.ErrPeerLost, transport.ErrPeerClosed} {
		withJob(t, func(t *testing.T, j *testJob) {
			j.nodes[0].Leave(0)
			j.store.Close()
			synctest.Wait()
			time.AfterFunc(PublishTimeout/2, func() { j.monitors[2].Fail(t.Context(), errors.New("disk full")) })

			err := j.monitors[1].Fail(t.Context(), &transport.OpError{Peer: 2, Err: symptom})
			assert.ErrorContains(t, err, "disk full")
		})
	}
}

// A notice must reach every rank even if all ranks of another host are gone.
func TestRelayReachesAllRanks(t *testing.T) {
	const ranksPerHost = 8
	for hosts := 2; hosts <= 8; hosts++ {
		size := hosts * ranksPerHost
		placements := map[string]func(rank int) int{
			"blocks":      func(rank int) int { return rank / ranksPerHost },
			"round robin": func(rank int) int { return rank % hosts },
		}
		for name, hostOf := range placements {
			for source := range size {
				if hostOf(source) == 0 {
					continue
				}

				reached := []int{source}
				for i := 0; i < len(reached); i++ {
					for _, rank := range relayTargets(reached[i], size, false) {
						if hostOf(rank) != 0 && !slices.Contains(reached, rank) {
							reached = append(reached, rank)
						}
					}
				}
				require.Len(t, reached, size-ranksPerHost, "%d hosts, %s, from rank %d", hosts, name, source)
			}
		}
	}
	assert.ElementsMatch(t, []int{0, 1, 3, 4, 5, 6}, relayTargets(2, 7, true))
}

func TestNoticeOfLongError(t *testing.T) {
	e := &errs.RankError{Rank: 1, Err: errors.Join(errs.ErrTimeout, errors.New(strings.Repeat("\x00", wire.MaxNotice)))}
	n := shortened(membership.Relayed{Abort: membership.Abort{Rank: 1, Detail: string(encodeCause(e))}})
	assert.Less(t, len(n.Detail), wire.MaxNotice/2)

	decoded := decodeCause([]byte(n.Detail))
	assert.Equal(t, 1, decoded.Rank)
	assert.ErrorIs(t, decoded, errs.ErrTimeout)
}

func FuzzDecodeCause(f *testing.F) {
	f.Add(encodeCause(&errs.RankError{Rank: 2, Err: errGone}))
	f.Fuzz(func(t *testing.T, in []byte) {
		assert.NotPanics(t, func() { _ = decodeCause(in).Error() })
	})
}

// reconnecting is a store client that has lost its connection, and does not know yet whether for good.
type reconnecting struct{ rendezvous.Store }

func (reconnecting) Connected() bool { return false }

// No connection shows that the store's rank is dead, and the store's client keeps trying to reach it.
func TestStoreHostCrashesWithoutConnection(t *testing.T) {
	wrap := func(s rendezvous.Store) rendezvous.Store { return reconnecting{s} }
	withStore(t, wrap, func(t *testing.T, j *testJob) {
		m := j.monitors[1]
		j.fault.Store(&fault{ranks: []int{0}, err: transport.ErrPeerClosed})
		beginCollective(m, wire.Fingerprint{})
		expect(t, m, failure{rank: 0, kind: transport.ErrPeerLost})
	})
}

// A rank goes on while it relays the loss of a peer. Its error must name the collective that fails, as its dump
// does, and not one that has completed meanwhile.
func TestErrorNamesTheInterruptedCollective(t *testing.T) {
	crashes := map[string]func(*testJob){
		"a rank":           func(j *testJob) { j.monitors[0].gen.Abort(membership.Abort{Kind: membership.LeaseEnded, Rank: 2}) },
		"the store's host": func(j *testJob) { j.store.Close() },
	}
	for name, crash := range crashes {
		withJob(t, func(t *testing.T, j *testJob) {
			j.freeze(0, 1, 2) // so that relaying takes time
			m := j.monitors[1]
			beginCollective(m, wire.Fingerprint{Caller: wire.Barrier})

			crash(j)
			synctest.Wait()
			require.NotNil(t, m.relay.first, name)
			require.NoError(t, m.Err(), name)
			endCollective(m)
			beginCollective(m, wire.Fingerprint{Caller: wire.Barrier})

			m.AwaitAbort(time.Hour)
			assert.ErrorContains(t, m.Err(), ": barrier #2: rank 1 was ", name)
		})
	}
}
