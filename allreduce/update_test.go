package allreduce_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
)

// requireNoGrowth checks that Grow admits nobody on the processes, and that their group still works.
func (c *cluster) requireNoGrowth(processes ...int) {
	c.t.Helper()
	c.requireOn(func(p int) error {
		next, err := c.groups[p].Grow(c.t.Context())
		if err == nil && next != c.groups[p] {
			return errors.Join(errors.New("the group has changed"), next.Close())
		}
		return err
	}, processes...)
	c.requireOn(c.barrier, processes...)
}

func TestProcessOfAnotherVersionFailsAlone(t *testing.T) {
	versions := []struct{ running, late, want string }{
		{running: "v1", late: "v2", want: `the running group has "v1", this rank has "v2"`},
		{running: "", late: "none", want: `the running group has none, this rank has "none"`},
		{running: "a=b", late: "", want: `the running group has "a=b", this rank has none`},
	}
	kinds := map[string]struct {
		ranks        [3]int // the last process is late
		size, spares int
	}{
		"additional rank": {ranks: [3]int{0, 1, 2}, size: 2},
		"spare":           {ranks: [3]int{0, 1, 2}, size: 3, spares: 1},
		"worker":          {ranks: [3]int{allreduce.AutoRank, allreduce.AutoRank, allreduce.AutoRank}, size: 2},
		"spare worker":    {ranks: [3]int{allreduce.AutoRank, allreduce.AutoRank, allreduce.AutoRank}, size: 3, spares: 1},
	}

	for name, kind := range kinds {
		for _, v := range versions {
			t.Run(fmt.Sprintf("%s, %q to %q", name, v.running, v.late), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					cfg.Spares = kind.spares
					cfg.ProgramVersion = v.running
					f := newFleet(t, kind.size, cfg)
					for p := range 2 {
						f.cfg.Rank = kind.ranks[p]
						f.start(p)
					}
					f.await(0, 1)

					f.cfg.Rank = kind.ranks[2]
					f.cfg.WorldSize = 3
					f.cfg.ProgramVersion = v.late
					f.start(2)
					err := <-f.results[2]
					require.ErrorIs(t, err, allreduce.ErrConfigMismatch)
					assert.ErrorContains(t, err, "program version: "+v.want)
					f.requireNoGrowth(0, 1)
				})
			})
		}
	}
}

func TestVersionsThatStartTogetherFailAll(t *testing.T) {
	for _, ranks := range [][]int{{0, 1}, {allreduce.AutoRank, allreduce.AutoRank}} {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			f := newFleet(t, 2, cfg)
			for p, version := range []string{"v1", "v2"} {
				f.cfg.Rank = ranks[p]
				f.cfg.ProgramVersion = version
				f.start(p)
			}

			for p := range 2 {
				err := <-f.results[p]
				require.ErrorIs(t, err, allreduce.ErrConfigMismatch)
				assert.ErrorContains(t, err, "program version")
				assert.ErrorContains(t, err, `has "v1"`)
				assert.ErrorContains(t, err, `has "v2"`)
			}
		})
	}
}

// Worker 2 is ready to join the old version when the members start again with the new one. It must not fill their
// first group. Nor may Grow admit it if it is too slow to notice the change.
func TestWaitingWorkerOfOldVersionFailsAlone(t *testing.T) {
	for _, isSlow := range []bool{false, true} {
		t.Run(fmt.Sprint("slow=", isSlow), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.MinSize = 2
				cfg.PeerTimeout = time.Minute // outlasts the pause below
				cfg.ProgramVersion = "v1"
				f := newFleet(t, 3, cfg)
				f.run(0, 1)
				f.start(2)
				if isSlow {
					f.clients[2].Pause()
				}

				f.cfg.ProgramVersion = "v2"
				f.rejoin(0, 1)
				f.await(0, 1)
				<-time.After(time.Second) // of virtual time, in which the members would learn of a candidate
				f.requireNoGrowth(0, 1)

				if isSlow {
					f.clients[2].Resume()
				}
				err := <-f.results[2]
				require.ErrorIs(t, err, allreduce.ErrConfigMismatch)
				assert.ErrorContains(t, err, `the running group has "v2", this rank has "v1"`)
				f.requireGroup(0, 1)
			})
		})
	}
}
