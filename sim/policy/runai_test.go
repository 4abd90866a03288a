package policy_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

// A quotaChecker checks the state that each pass of a scheduler leaves.
type quotaChecker struct {
	sim.Scheduler
	t     *testing.T
	spec  string
	quota int
}

func (q *quotaChecker) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	before := map[string]int{}
	gpus := map[*sim.JobState]int{}
	for _, j := range v.Running() {
		before[j.User] += len(j.Alloc)
		gpus[j] = len(j.Alloc)
	}
	for _, j := range v.Waiting() {
		gpus[j] = 0
	}

	decisions, next := q.Scheduler.Schedule(v)
	for _, d := range decisions {
		gpus[d.Job] = len(d.Alloc)
	}
	held := map[string]int{}
	for j, n := range gpus {
		held[j.User] += n
	}

	// No GPU is out of reach unless it is within its holder's quota.
	available := v.GPUs()
	for _, n := range held {
		available -= min(n, q.quota)
	}
	for j, n := range gpus {
		entitled := held[j.User]+j.GPUs <= q.quota
		if n == 0 && entitled && j.GPUs <= available {
			q.t.Fatalf("%s: at %v, job %d of %s waits for %d GPUs, but the users hold %v", q.spec, v.Now(), j.ID, j.User, j.GPUs, held)
		}
	}

	// A user who holds no more than the quota is safe.
	for _, d := range decisions {
		if !d.Job.Waiting() && before[d.Job.User] <= q.quota {
			q.t.Fatalf("%s: at %v, job %d of %s loses its GPUs, but the users held %v", q.spec, v.Now(), d.Job.ID, d.Job.User, before)
		}
	}
	return decisions, next
}

// randomGangs returns jobs of up to five users, many of which arrive together.
func randomGangs(r *rand.Rand, clusterGPUs int) []*sim.Job {
	users := 2 + r.IntN(4)
	var jobs []*sim.Job
	var now sim.Time
	for id := range 25 {
		now += sim.Time(r.IntN(3)) * time.Minute
		jobs = append(jobs, &sim.Job{
			ID:       id,
			User:     fmt.Sprint("u", r.IntN(users)),
			Submit:   now,
			GPUs:     1 + r.IntN(1+r.IntN(clusterGPUs)),
			Priority: float64(r.IntN(2)),
			Duration: sim.Time(1+r.IntN(20)) * time.Minute,
		})
	}
	return jobs
}

// TestRunAIGuaranteesQuota generates clusters, quotas and gangs. The quotas often exceed the cluster, and
// a node fails for a while.
func TestRunAIGuaranteesQuota(t *testing.T) {
	r := testenv.Rand(t)
	trials := 2000
	if testing.Short() {
		trials = 50
	}

	for range trials {
		c := uniformCluster(t, 1+r.IntN(4), 2+r.IntN(7))
		quota := 1 + r.IntN(c.GPUs())
		spec := fmt.Sprintf("runai,quota=%d,weights=u0:%d,reclaim-share=%s", quota, 1+r.IntN(9), []string{"yes", "no"}[r.IntN(2)])
		jobs := randomGangs(r, c.GPUs())

		failure := sim.Change{At: sim.Time(1+r.IntN(30)) * time.Minute, Node: c.Nodes[0].Name, GPU: -1}
		repair := failure
		repair.At += 10 * time.Minute
		repair.Up = true

		result, err := sim.Run(t.Context(), sim.Config{
			Cluster:    c,
			Scheduler:  &quotaChecker{Scheduler: newScheduler(t, spec, c), t: t, spec: spec, quota: quota},
			Submitters: submit(jobs...),
			Changes:    []sim.Change{failure, repair},
		})
		require.NoError(t, err, spec)
		require.Len(t, result.Jobs, len(jobs), spec)
	}
}

func TestRunAIReclaims(t *testing.T) {
	job := func(id int, user string, gpus int) *sim.Job {
		return &sim.Job{ID: id, User: user, GPUs: gpus, Submit: sim.Time(id) * time.Minute, Duration: 10 * time.Hour}
	}
	gangAndOne := []*sim.Job{job(0, "bob", 8), job(1, "alice", 1)}

	for _, test := range []struct {
		name, options string
		jobs          []*sim.Job
		want          map[string]int
		preemptions   int
	}{
		{"for the share", "reclaim-quota=no", gangAndOne, map[string]int{"bob": 0, "alice": 1}, 1},
		{"for the quota", "quota=4,reclaim-share=no", gangAndOne, map[string]int{"bob": 0, "alice": 1}, 1},
		{"never", "quota=4,reclaim-share=no,reclaim-quota=no", gangAndOne, map[string]int{"bob": 8, "alice": 0}, 0},
		{"behind a larger job", "quota=4", []*sim.Job{job(0, "bob", 8), job(1, "alice", 8), job(2, "alice", 1)},
			map[string]int{"bob": 0, "alice": 1}, 1},
		{"no more than needed", "quota=4", []*sim.Job{job(0, "bob", 7), job(1, "bob", 1), job(2, "alice", 3)},
			map[string]int{"bob": 1, "alice": 3}, 1},
	} {
		got := snapshotAt(t, time.Hour, "runai,"+test.options, uniformCluster(t, 1, 8), test.jobs...)
		assert.Equal(t, test.want, got.gpusByUser, test.name)
		assert.Equal(t, test.preemptions, got.preemptions, test.name)
	}
}

// TestRunAIReclaimsTheRightType has Bob within his share but above his quota. The free GPUs, and those of his
// newest job, are of no use to Alice.
func TestRunAIReclaimsTheRightType(t *testing.T) {
	node := func(gpuType string) sim.Node { return sim.Node{Name: gpuType, GPUs: 4, Type: gpuType} }
	c := newCluster(t, node("a"), node("b"), node("c"))
	job := func(id int, user, gpuType string) *sim.Job {
		speeds := map[string]float64{gpuType: 1}
		return &sim.Job{ID: id, User: user, GPUs: 4, Speeds: speeds, Submit: sim.Time(id) * time.Minute, Duration: 10 * time.Hour}
	}

	got := snapshotAt(t, time.Hour, "runai,quota=4", c, job(0, "bob", "a"), job(1, "bob", "b"), job(2, "alice", "a"))
	assert.Equal(t, map[int]int{0: 0, 1: 4, 2: 4}, got.gpusByJob)
}

func TestSwitchesNeedYesOrNo(t *testing.T) {
	_, err := policy.New("runai,reclaim-share=0", &policy.Setup{Cluster: uniformCluster(t, 1, 1)})
	assert.ErrorContains(t, err, "reclaim-share=0: want yes or no")
}
