package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/e2e/faults/worker"
)

const latencyRanks = 8

// measureLatency prints the time from a kill until all survivors have completed a collective in a new
// group. It returns an error if that exceeds the limit.
func measureLatency(ctx context.Context) error {
	setups := []struct {
		name, store string
		limit       time.Duration
		measure     func(*job) []time.Duration
	}{
		{"exec", standalone, time.Second, killUnderExec},
		{standalone, standalone, peerTimeout + 2*time.Second, killWithoutWitness},
		{etcd, etcd, peerTimeout + 2*time.Second, killWithoutWitness},
	}
	fmt.Printf("\n| Recovery of %d ranks | Kills | Median (s) | Maximum (s) | Limit (s) |\n", latencyRanks)
	fmt.Println("| --- | ---: | ---: | ---: | ---: |")
	errs := make([]error, len(setups))
	var jobs sync.WaitGroup
	for i, s := range setups {
		jobs.Go(func() {
			errs[i] = runJob(ctx, "latency-"+s.name, *seed, s.store, latencyRanks, func(j *job) {
				times := s.measure(j)
				if j.ctx.Err() != nil {
					return
				}
				slices.Sort(times)
				median, worst := times[len(times)/2], slices.Max(times)
				fmt.Printf("| %s | %d | %.2f | %.2f | %.0f |\n", s.name, len(times), median.Seconds(), worst.Seconds(), s.limit.Seconds())
				if worst >= s.limit {
					j.cancel(fmt.Errorf("recovery took %v, want less than %v", worst, s.limit))
				}
			})
		})
	}
	jobs.Wait()
	return errors.Join(errs...)
}

// timeRecovery kills victim and returns the time until the other ranks have completed a step without it.
func (j *job) timeRecovery(ranks []*process, victim *process, kill func()) (elapsed time.Duration) {
	survivors := slices.DeleteFunc(slices.Clone(ranks), func(p *process) bool { return p == victim })
	j.sleep(j.upTo(peerTimeout / 8))
	victim.fate = doomed
	start := time.Now()
	kill()
	j.await("the survivors to continue", func() bool {
		for _, p := range survivors {
			if slices.Contains(j.history.members[p.firstStep.Generation], victim.id) {
				return false
			}
			elapsed = max(elapsed, p.firstStep.Time.Sub(start))
		}
		return true
	})
	return elapsed
}

// killWithoutWitness kills each rank in turn. Each has its own host, so only its lease proves its death.
func killWithoutWitness(j *job) (times []time.Duration) {
	j.start(latencyRanks)
	for _, p := range j.ranks {
		times = append(times, j.timeRecovery(j.ranks, p, func() { p.Signal(syscall.SIGKILL) }))
		j.restore()
	}
	return times
}

// killUnderExec kills each rank of "ringo run" three times.
func killUnderExec(j *job) (times []time.Duration) {
	const kills = 3 * latencyRanks
	supervisor, err := j.hosts[0].Launch("exec", command("ringo", "run", "--label=false",
		"-np", fmt.Sprint(latencyRanks), "--restarts", fmt.Sprint(kills), program("faultworker")))
	if !j.check(err) {
		return nil
	}
	var started []*process // guarded by j.mu
	j.readers.Go(func() {
		j.read(supervisor, func(e worker.Event) *process {
			if e.Kind == worker.Joining {
				started = append(started, &process{last: e})
			}
			return started[slices.IndexFunc(started, func(p *process) bool { return p.last.PID == e.PID })]
		})
	})
	for i := range kills {
		var ranks []*process
		var pid int
		j.await("the full group", func() bool {
			if ranks = started[i:]; len(ranks) != latencyRanks {
				return false
			}
			pid = ranks[0].last.PID
			return j.running(ranks, time.Time{}) != nil
		})
		if j.ctx.Err() != nil {
			break
		}
		times = append(times, j.timeRecovery(ranks, ranks[0], func() { j.check(j.hosts[0].Run(fmt.Sprint("kill -9 ", pid), "sh")) }))
	}
	return times
}
