package faults

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/quantile"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
)

const latencyRanks = 8

// A latencySetup is a deployment whose recovery time is measured.
type latencySetup struct {
	name    string
	mode    mode
	limit   time.Duration
	measure func(*recoveryJob) []time.Duration
}

var latencySetups = []latencySetup{
	// "ringo run" serves the store itself, so the testbed starts none.
	{name: "ringo-run", mode: mode{}, limit: time.Second, measure: killUnderLauncher},
	{name: "standalone", mode: standaloneMode, limit: peerTimeout + 2*time.Second, measure: killWithoutWitness},
	{name: "etcd", mode: etcdMode, limit: peerTimeout + 2*time.Second, measure: killWithoutWitness},
}

// measureLatency prints the time from a kill until all survivors have completed a collective in a new
// group. It returns an error if that exceeds the limit.
func measureLatency(ctx context.Context, c *campaign) error {
	fmt.Printf("\n| Recovery of %d ranks, peer timeout %v | Kills | Median (s) | Maximum (s) | Limit (s) |\n", latencyRanks, peerTimeout)
	fmt.Println("| --- | ---: | ---: | ---: | ---: |")

	errs := make([]error, len(latencySetups))
	var jobs sync.WaitGroup
	for i, setup := range latencySetups {
		jobs.Go(func() { errs[i] = setup.run(ctx, c) })
	}
	jobs.Wait()
	return errors.Join(errs...)
}

// run measures the setup and prints its row of the table.
func (s latencySetup) run(ctx context.Context, c *campaign) error {
	j := newRecoveryJob(ctx, c.seed, s.mode)
	return j.run(c.logPath("latency-"+s.name), latencyRanks, func() {
		times := s.measure(j)
		if j.failed() {
			return
		}

		median := quantile.Of(times, 0.5)
		worst := slices.Max(times)
		fmt.Printf("| %s | %d | %.2f | %.2f | %.0f |\n", s.name, len(times), median.Seconds(), worst.Seconds(), s.limit.Seconds())
		if worst >= s.limit {
			j.fail(fmt.Errorf("recovery took %v, want less than %v", worst, s.limit))
		}
	})
}

// timeRecovery calls kill, which must kill victim, at a random time. It returns how long the rest of group
// then takes to complete a step without victim.
func timeRecovery(j *recoveryJob, group []*process, victim *process, kill func()) time.Duration {
	survivors := slices.DeleteFunc(slices.Clone(group), func(p *process) bool { return p == victim })
	j.sleep(j.upTo(peerTimeout / 8))
	victim.fate = doomed
	start := time.Now()
	kill()

	// Use the times of the events, so that the polling interval does not count.
	var elapsed time.Duration
	j.await("the survivors to continue", func() bool {
		for _, p := range survivors {
			members := j.history.members[p.firstStep.Generation]
			if slices.Contains(members, victim.memberID) {
				return false // p has not completed a step in the new group yet
			}
			elapsed = max(elapsed, p.firstStep.Time.Sub(start))
		}
		return true
	})
	return elapsed
}

// killWithoutWitness kills each rank in turn. Each has its own host, so only its lease proves its death.
func killWithoutWitness(j *recoveryJob) []time.Duration {
	j.start(latencyRanks)

	var times []time.Duration
	for _, victim := range j.ranks {
		times = append(times, timeRecovery(j, j.ranks, victim, victim.Kill))
		j.restore()
	}
	return times
}

// killUnderLauncher repeatedly kills the oldest worker of "ringo run", which restarts it.
func killUnderLauncher(j *recoveryJob) []time.Duration {
	const kills = 3 * latencyRanks
	host := j.hosts[0]

	job := j.newJob(jobName, recoveryPlan, only(host))
	job.Variables = harness.NoVariables
	job.Env = append(harness.Credentials(jobName), noDumps)
	job.Wrapper = []string{ringoPath(), "run", "--label=false", "-np", fmt.Sprint(latencyRanks), "--restarts", fmt.Sprint(kills)}
	if err := job.StartAll(); err != nil {
		j.fail(err)
		return nil
	}
	workers := &launchedWorkers{byPID: map[int]*process{}}
	j.followers.Go(func() { j.checkOutput(job.Ranks[0], workers.record) })

	var times []time.Duration
	for killed := range kills {
		var group []*process
		var victimPID int
		j.await("the full group", func() bool {
			// The oldest workers are those that were killed. The last replacement may not have started yet.
			group = workers.all[killed:]
			if len(group) != latencyRanks {
				return false
			}
			victimPID = group[0].last.PID
			return j.commonGroup(group, time.Time{}) != nil
		})
		if j.failed() {
			break
		}

		// The PID is valid only on the host, so kill it from there.
		kill := func() { j.check(host.Run(fmt.Sprint("kill -9 ", victimPID), "sh")) }
		times = append(times, timeRecovery(j, group, group[0], kill))
	}
	return times
}

// launchedWorkers separates the events in a launcher's output by worker. It is guarded by recoveryJob.mu.
type launchedWorkers struct {
	all   []*process // from the oldest to the newest
	byPID map[int]*process
}

func (w *launchedWorkers) record(e harness.Event) {
	if e.Kind == harness.Joining { // the first event of a worker
		p := &process{}
		w.all = append(w.all, p)
		w.byPID[e.PID] = p
	}
	w.byPID[e.PID].record(e)
}
