//go:build unix

package kubectl_test

import (
	"cmp"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
)

// Patterns of the calls with which Submit watches a job.
const (
	getPods     = "get pods -l ringo-ccl.github.io/group=train"
	getJob      = "get Job.batch train"
	getPodGroup = "get podgroups.scheduling.k8s.io train"
)

// States of a job of two pods.
var (
	inRackA      = list(boundPod("a1"), boundPod("a2"))
	acrossRacks  = list(boundPod("a1"), boundPod("b1"))
	rejectedPod  = withCondition("PodScheduled", "False", "no room")
	bothRejected = list(rejectedPod, rejectedPod)
)

// Lines of the log.
const (
	submittedToRack = "submitted Job train, constrained to one rack\n"
	noRoom          = "pending: no room\n"
	placedInRack    = "placed: all ranks are in one rack, as the hint prefers\n"
)

var requiresRack = &placement.Hint{Ranks: 2, FitsIn: "rack", Levels: []placement.Preference{
	{Level: placement.Level{Name: "node"}},
	{Level: placement.Level{Name: "rack", Label: "rack"}, Required: true},
	{Level: placement.Level{Name: "cluster"}},
}}

// A submitTest is a call of Submit for a Job of two pods, in virtual time. The context ends after a
// minute.
type submitTest struct {
	name    string
	target  string // by default the default scheduler
	replies replies
	// later holds the replies that apply from a given time on.
	later map[time.Duration]replies

	wantErr     string
	wantLog     string
	wantElapsed time.Duration
}

func (test submitTest) run(t *testing.T) {
	c := newCluster(t)
	c.answer(test.replies)
	for at, r := range test.later {
		time.AfterFunc(at-time.Millisecond, func() { c.answer(r) }) // not at the same instant as a query
	}

	s := inOneRack(t, job(2))
	s.Target = cmp.Or(test.target, s.Target)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	start := time.Now()
	err := c.Submit(ctx, requiresRack, s)

	requireError(t, err, test.wantErr)
	assert.Equal(t, test.wantLog, c.log.String())
	assert.Equal(t, test.wantElapsed, time.Since(start))
	assert.Equal(t, []string{"create Job"}, c.changes())
}

func runSubmitTests(t *testing.T, tests []submitTest) {
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) { synctest.Test(t, test.run) })
	}
}

func TestSubmitWaitsForPods(t *testing.T) {
	const terminatingPod = `{"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": {"nodeName": "b1"}}`
	scheduledAt := func(at time.Duration) map[time.Duration]replies {
		return map[time.Duration]replies{at: {getPods: inRackA}}
	}

	runSubmitTests(t, []submitTest{
		{name: "scheduled at once", replies: replies{getPods: inRackA}, wantLog: submittedToRack + placedInRack},
		{
			name:        "pods of an earlier job do not count",
			replies:     replies{getPods: list(terminatingPod, terminatingPod)},
			later:       scheduledAt(time.Second),
			wantLog:     submittedToRack + placedInRack,
			wantElapsed: time.Second,
		},
		{
			name:        "scheduled later",
			replies:     replies{getPods: bothRejected},
			later:       scheduledAt(time.Second),
			wantLog:     submittedToRack + noRoom + placedInRack,
			wantElapsed: time.Second,
		},
		{
			name:        "partly scheduled",
			replies:     replies{getPods: list(boundPod("a1"), rejectedPod)},
			later:       scheduledAt(2 * time.Second),
			wantLog:     submittedToRack + noRoom + placedInRack,
			wantElapsed: 2 * time.Second,
		},
		{
			name:        "not seen by the scheduler",
			replies:     replies{getPods: list("{}", "null", "{}")}, // null is no pod
			later:       scheduledAt(21 * time.Second),
			wantLog:     submittedToRack + "pending: 2 of 2 pods exist and 0 are scheduled; see kubectl describe Job\n" + placedInRack,
			wantElapsed: 21 * time.Second,
		},
	})
}

func TestSubmitStopsWaiting(t *testing.T) {
	testenv.Long(t)
	const stopped = "stopped waiting for Job train without deleting it: "

	runSubmitTests(t, []submitTest{
		{
			name:    "the job has failed",
			replies: replies{getPods: list(), getJob: prints(withCondition("Failed", "True", "deadline"))},
			wantErr: stopped + "it ended before its placement could be checked (Failed: deadline)",
			wantLog: submittedToRack,
		},
		{
			name:    "a job with a PodGroup has failed",
			target:  "podgroup",
			replies: replies{getPods: list(), getPodGroup: prints("{}"), getJob: prints(withCondition("Failed", "True", ""))},
			wantErr: stopped + "it ended",
			wantLog: submittedToRack,
		},
		{
			name:    "the job has completed, but its pods remain",
			replies: replies{getPods: inRackA, getJob: prints(withCondition("Complete", "True", ""))},
			wantLog: submittedToRack + placedInRack,
		},
		{
			// Errors are tolerated for 20 s after the last good query, which is at 0.5 s.
			name:        "the job was deleted",
			replies:     replies{getPods: list()},
			later:       map[time.Duration]replies{time.Second: {getJob: notFound}},
			wantErr:     stopped + "kubectl get Job.batch train",
			wantLog:     submittedToRack,
			wantElapsed: 21 * time.Second,
		},
		{
			name:        "the API server is down",
			replies:     replies{getPods: unavailable},
			wantErr:     stopped + "kubectl get pods",
			wantLog:     submittedToRack,
			wantElapsed: 20500 * time.Millisecond,
		},
	})
}

func TestSubmitWatchesPodGroup(t *testing.T) {
	testenv.Long(t)
	podGroup := func(status string) reply {
		return prints(withCondition("PodGroupInitiallyScheduled", status, "no room"))
	}
	scheduledAt := func(at time.Duration) map[time.Duration]replies {
		return map[time.Duration]replies{at: {getPods: inRackA, getPodGroup: podGroup("True")}}
	}
	rejected := func(target string) submitTest {
		return submitTest{
			name:        "rejected by " + target,
			target:      target,
			replies:     replies{getPods: list("{}", "{}"), getPodGroup: podGroup("False")},
			later:       scheduledAt(2 * time.Second),
			wantLog:     submittedToRack + noRoom + placedInRack,
			wantElapsed: 2 * time.Second,
		}
	}

	runSubmitTests(t, []submitTest{
		rejected("podgroup"),
		{
			name:        "only the PodGroup can reject",
			target:      "podgroup",
			replies:     replies{getPods: bothRejected, getPodGroup: prints("{}")},
			later:       scheduledAt(21 * time.Second),
			wantLog:     submittedToRack + "pending: 2 of 2 pods exist and 0 are scheduled; see kubectl describe Job\n" + placedInRack,
			wantElapsed: 21 * time.Second,
		},
		{
			name:        "the scheduler ignores the PodGroup",
			target:      "podgroup",
			replies:     replies{getPods: inRackA, getPodGroup: prints("{}")},
			wantErr:     "2 of 2 pods are bound but the PodGroup has no status: gang scheduling is disabled",
			wantLog:     submittedToRack,
			wantElapsed: 20500 * time.Millisecond,
		},
		{
			name:        "the PodGroup is unavailable",
			target:      "podgroup",
			replies:     replies{getPods: inRackA, getPodGroup: unavailable},
			wantErr:     "connection refused",
			wantLog:     submittedToRack,
			wantElapsed: 20500 * time.Millisecond,
		},
		{
			name:        "the pods are unavailable for a while",
			target:      "podgroup",
			replies:     replies{getPods: unavailable, getPodGroup: podGroup("False")},
			later:       scheduledAt(2 * time.Second),
			wantLog:     submittedToRack + placedInRack,
			wantElapsed: 2 * time.Second,
		},
	})
}

func TestSubmitChecksPlacement(t *testing.T) {
	runSubmitTests(t, []submitTest{
		{
			name:    "violated",
			replies: replies{getPods: acrossRacks},
			wantErr: "the scheduler ignored the hint: it requires one rack, but the ranks span the cluster",
			wantLog: submittedToRack,
		},
		{
			name:    "unknown node",
			replies: replies{getPods: list(boundPod("gone"), boundPod("a1"))},
			wantLog: submittedToRack + "placed, but cannot check the placement against the hint: " +
				"placement: rank 0 has location \"\", which does not name a node\n",
		},
		{
			name:        "nodes unavailable",
			replies:     replies{getPods: list()},
			later:       map[time.Duration]replies{time.Second: {getPods: inRackA, "get nodes": unavailable}},
			wantErr:     "connection refused",
			wantLog:     submittedToRack,
			wantElapsed: time.Second,
		},
	})
}

func TestSubmitCreates(t *testing.T) {
	for _, test := range []struct {
		name        string
		target      string
		replies     replies
		busy        bool
		wantErr     string
		wantChanges []string
	}{
		{name: "everything", wantChanges: []string{"apply Service", "create PodGroup", "create Job"}},
		{name: "invalid", replies: replies{"create --dry-run": fails("invalid")}, wantErr: "invalid"},
		{name: "busy without gangs", busy: true, wantErr: "it could start partially"},
		{
			name:        "busy with gangs",
			target:      "podgroup",
			busy:        true,
			replies:     replies{getPodGroup: prints(withCondition("PodGroupInitiallyScheduled", "True", ""))},
			wantChanges: []string{"apply Service", "create PodGroup", "create Job"},
		},
		{name: "other object fails", replies: replies{"apply -o": unavailable}, wantErr: "refused", wantChanges: []string{"apply Service"}},
		{
			name:        "first object fails",
			replies:     replies{"create -o *PodGroup": unavailable},
			wantErr:     "refused",
			wantChanges: []string{"apply Service", "create PodGroup"},
		},
		{
			name:        "workload fails",
			replies:     replies{"create -o *Job": unavailable},
			wantErr:     "refused",
			wantChanges: []string{"apply Service", "create PodGroup", "create Job", "delete PodGroup"},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newCluster(t)
			c.answer(replies{getPods: inRackA})
			c.answer(test.replies)
			s := inOneRack(t, job(2)+other("Service", "train", ""))
			s.Target = cmp.Or(test.target, s.Target)
			s.Manifest.Add("v1", "PodGroup")

			h := *requiresRack
			if test.busy {
				h.FitsIn = ""
			}

			err := c.Submit(t.Context(), &h, s)
			requireError(t, err, test.wantErr)
			assert.Equal(t, test.wantChanges, c.changes())
		})
	}
}

func TestSubmitIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.answer(replies{getPods: bothRejected})
		const timeout = 700 * time.Millisecond // between two queries
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()

		start := time.Now()
		err := c.Submit(ctx, requiresRack, inOneRack(t, job(2)))
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, timeout, time.Since(start))
		assert.Equal(t, []string{"create Job"}, c.changes())
	})
}

// Two pods of 8 ranks need two nodes, and each group of pods is checked on its own.
func TestSubmitCountsRanks(t *testing.T) {
	h := &placement.Hint{Ranks: 16, FitsIn: "rack", Levels: []placement.Preference{
		{Level: placement.Level{Name: "node"}, Capacity: 8},
		{Level: placement.Level{Name: "rack", Label: "rack"}, Capacity: 16},
		{Level: placement.Level{Name: "cluster"}, Capacity: 32},
	}}
	pod := func(group, node string) string {
		return `{"metadata": {"labels": {"leaderworkerset.sigs.k8s.io/group-index": "` + group + `"}}, "spec": {"nodeName": "` + node + `"}}`
	}
	c := newCluster(t)
	c.answer(replies{getPods: list(pod("0", "a1"), pod("1", "a1"), pod("0", "a2"), pod("1", "b1"))})

	s := inOneRack(t, `{"apiVersion": "leaderworkerset.x-k8s.io/v1", "kind": "LeaderWorkerSet", "metadata": {"name": "train"},
		"spec": {"replicas": 2, "leaderWorkerTemplate": {"size": 2, "workerTemplate": {"spec": {`+gpuContainer+`}}}}}`)
	assert.NoError(t, c.Submit(t.Context(), h, s))
	assert.Contains(t, c.log.String(), "placed group 0: all ranks are in one rack, as the hint prefers\n"+
		"placed group 1: the hint prefers one rack, but the ranks span the cluster\n")
}
