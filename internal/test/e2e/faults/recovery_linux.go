package faults

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
)

// The shape of a job of the recovery oracle.
const (
	recoveryHosts      = 4
	minRanks, maxRanks = 4, 7
	faultsPerJob       = 10
	maxFaultsPerRound  = 4
)

// runRecovery divides the faults among jobs, prints how many they survived, and measures the recovery
// time.
func runRecovery(ctx context.Context, c *campaign) error {
	if err := etcdtest.Available(); err != nil {
		return err
	}

	var (
		mu       sync.Mutex
		survived = map[string][]string{} // the names of faults, by mode
		failures int
	)
	jobs := (c.faults + faultsPerJob - 1) / faultsPerJob
	c.runJobs(ctx, jobs, func(job int) {
		seed := c.seed + uint64(job)
		mode := recoveryModes[seed%uint64(len(recoveryModes))]
		faults := min(faultsPerJob, c.faults-job*faultsPerJob)
		names, err := surviveFaults(ctx, c, seed, mode, faults)

		mu.Lock()
		defer mu.Unlock()
		survived[mode.name] = append(survived[mode.name], names...)
		if err != nil && ctx.Err() == nil {
			failures++
			fmt.Printf("%s, %v\n  to repeat: make e2e SUITE=faults FAULTS=%d SEED=%d\n", mode.name, err, faults, seed)
		}
	})
	printRecoverySummary(survived)

	var errs []error
	if failures > 0 {
		errs = append(errs, fmt.Errorf("%d of %d jobs failed", failures, jobs))
	}
	if c.latency && ctx.Err() == nil {
		errs = append(errs, measureLatency(ctx, c))
	}
	errs = append(errs, context.Cause(ctx))
	return errors.Join(errs...)
}

// surviveFaults injects the given number of faults, in rounds, into the job that seed determines. It
// returns the names of those from which the job recovered.
func surviveFaults(ctx context.Context, c *campaign, seed uint64, m mode, faults int) ([]string, error) {
	var survived, lastRound []string

	j := newRecoveryJob(ctx, seed, m)
	err := j.run(c.logPath(seed), recoveryHosts, func() {
		j.start(minRanks + j.random.IntN(maxRanks-minRanks+1))
		for len(survived) < faults && !j.failed() {
			roundSize := min(1+j.random.IntN(maxFaultsPerRound), faults-len(survived))
			lastRound = runRound(j, roundSize)
			if !j.failed() {
				survived = append(survived, lastRound...)
			}
		}
		j.stop()
	})
	if err != nil {
		return survived, fmt.Errorf("after %q: %w", lastRound, err)
	}
	return survived, nil
}

// printRecoverySummary prints a Markdown table with a row per kind of fault and a column per mode.
func printRecoverySummary(survived map[string][]string) {
	printRow := func(heading string, cell func(m mode) any) {
		var row strings.Builder
		for _, m := range recoveryModes {
			fmt.Fprintf(&row, " %v |", cell(m))
		}
		fmt.Printf("| %s |%s\n", heading, &row)
	}

	fmt.Println()
	printRow("Faults survived", func(m mode) any { return m.name })
	printRow("---", func(mode) any { return "---:" })
	for _, f := range slices.Concat(openingFaults, recoveryFaults) {
		printRow(f.name, func(m mode) any { return count(survived[m.name], f.name) })
	}
	printRow("all", func(m mode) any { return len(survived[m.name]) })
}

func count(names []string, name string) int {
	n := 0
	for _, other := range names {
		if other == name {
			n++
		}
	}
	return n
}
