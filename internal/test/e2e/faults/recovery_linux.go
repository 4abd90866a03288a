package faults

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

const (
	faultsPerJob      = 10
	maxFaultsPerRound = 4
)

// A shape is the size and the placement of a job of the recovery oracle.
type shape struct {
	name               string
	hosts              int
	minRanks, maxRanks int  // without the spares
	spares             int  // they have the last launch ranks
	blocks             bool // consecutive ranks share a host; otherwise they are placed in round-robin order
	pause              time.Duration
}

// In all shapes, the ranks of one host are a minority, and at least two ranks are on other hosts.
var (
	smallShape       = shape{name: "small", hosts: 4, minRanks: 4, maxRanks: 7, pause: stepPause}
	smallSparesShape = shape{name: "small, spares", hosts: 4, minRanks: 5, maxRanks: 6, spares: 2, pause: stepPause}
	denseShape       = shape{name: "8 per host", hosts: 3, minRanks: 24, maxRanks: 24, blocks: true, pause: 2 * stepPause}
	denseSparesShape = shape{name: "8 per host, spares", hosts: 3, minRanks: 22, maxRanks: 22, spares: 2, blocks: true, pause: 2 * stepPause}

	// recoveryShapes is the order in which jobs take turns. The large ones are rarer and far apart, because
	// a machine can run only a few at once.
	recoveryShapes = []shape{
		smallShape, denseShape, smallSparesShape, smallShape,
		smallSparesShape, denseSparesShape, smallShape, smallSparesShape,
	}
)

// place returns the host of each of n processes.
func (s shape) place(n int, hosts []*testhosts.Host) []*testhosts.Host {
	var placed []*testhosts.Host
	for rank := range n {
		index := rank % len(hosts)
		if s.blocks {
			index = rank * len(hosts) / n
		}
		placed = append(placed, hosts[index])
	}
	return placed
}

// runRecovery divides the faults among jobs, prints how many they survived, and measures the recovery
// time.
func runRecovery(ctx context.Context, c *campaign) error {
	if err := etcdtest.Available(); err != nil {
		return err
	}

	var (
		mu       sync.Mutex
		survived = map[string][]string{} // the names of faults, by mode
		byShape  = map[string]int{}      // their number
		failures int
	)
	jobs := (c.faults + faultsPerJob - 1) / faultsPerJob
	c.runJobs(ctx, jobs, func(job int) {
		seed := c.seed + uint64(job)
		mode := recoveryModes[seed%uint64(len(recoveryModes))]
		shape := recoveryShapes[seed/uint64(len(recoveryModes))%uint64(len(recoveryShapes))]
		faults := min(faultsPerJob, c.faults-job*faultsPerJob)
		names, err := surviveFaults(ctx, c, seed, mode, shape, faults)

		mu.Lock()
		defer mu.Unlock()
		survived[mode.name] = append(survived[mode.name], names...)
		byShape[shape.name] += len(names)
		if err != nil && ctx.Err() == nil {
			failures++
			fmt.Printf("%s, %s, %v\n  to repeat: %s\n", mode.name, shape.name, err, c.command(faults, seed))
		}
	})
	printRecoverySummary(survived)
	fmt.Println("\n| Job | Faults survived |\n| --- | ---: |")
	for _, name := range slices.Sorted(maps.Keys(byShape)) {
		fmt.Printf("| %s | %d |\n", name, byShape[name])
	}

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
func surviveFaults(ctx context.Context, c *campaign, seed uint64, m mode, s shape, faults int) ([]string, error) {
	var survived, lastRound []string

	j := newRecoveryJob(ctx, seed, m, s)
	err := j.run(c.logPath(seed), func() {
		j.start()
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
