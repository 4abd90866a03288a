package pipeline_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestConnectsOnDemand checks that each program opens only the connections that it needs and that
// earlier programs have not opened.
func TestConnectsOnDemand(t *testing.T) {
	leak.Check(t)
	const ranks, connsPerPeer = 8, 2

	// The last two fields give the number of peers that rank 0 has after the step. The ring and the chain
	// connect it to ranks 1 and 7, and the other plans to all ranks. With steps, however, a
	// small flat AllReduce is a Bruck allgather, which needs only ranks 1, 2 and 4.
	steps := []struct {
		algorithm  string
		count      int
		peers      int
		stepsPeers int
	}{
		{algorithm: "ring", count: 1000, peers: 2, stepsPeers: 2},
		{algorithm: "flat", count: 1, peers: 7, stepsPeers: 4},
		{algorithm: "chain", count: 50_000, peers: 7, stepsPeers: 4},
		{algorithm: "pairwise", count: 100_000, peers: 7, stepsPeers: 7},
		{algorithm: "flat", count: 5000, peers: 7, stepsPeers: 7},
		{algorithm: "ring", count: 100_000, peers: 7, stepsPeers: 7},
	}

	for _, useSteps := range []bool{false, true} {
		var cfg pipeline.Config
		if useSteps {
			cfg.WorldSize = ranks
		}
		g := newUnconnectedGroup(t, ranks, cfg, connsPerPeer, nil)

		for _, step := range steps {
			plan := planOf(schedule.AllReduce, step.algorithm, ranks)
			data := sources(ranks, step.count)
			want := referenceSum(plan, data)
			g.run(plan, reduce.Sum, step.count, data, data)
			for rank := range data {
				assert.True(t, reducetest.SameBits(want, data[rank]), "rank %d: wrong sum with %s", rank, step.algorithm)
			}

			wantPeers := step.peers
			if useSteps {
				wantPeers = step.stepsPeers
			}
			assert.Len(t, g.connectors[0].peers, wantPeers, "%s", step.algorithm)
		}
	}
}

// TestConnectIsAborted checks that a blocked Connect reports the peer it is waiting for and returns
// on Abort or cancellation.
func TestConnectIsAborted(t *testing.T) {
	leak.Check(t)
	const absentPeer = 2 // never calls Connect
	cause := errors.New("injected failure")

	for _, test := range []struct {
		abort bool // instead of canceling the context
		want  error
	}{
		{abort: true, want: cause},
		{abort: false, want: context.Canceled},
	} {
		g := newUnconnectedGroup(t, 3, pipeline.Config{}, 1, nil)
		runner := g.runners[1]
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			awaitBlockedOn(runner, absentPeer)
			if test.abort {
				runner.Abort(cause)
			} else {
				cancel()
			}
		}()

		err := runner.Connect(ctx, []int{absentPeer})
		cancel()
		assert.ErrorIs(t, err, test.want)
		assert.Equal(t, -1, runner.WaitingFor())
	}
}
