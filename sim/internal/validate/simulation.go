package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/internal/goodput"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// simulation describes a published experiment and its expected results. Paths are relative to the
// data directory.
type simulation struct {
	name    string
	policy  string
	setup   policy.Setup // without the cluster and the costs
	trace   string
	steps   string // directory of step times; if empty, communication is free
	quantum time.Duration

	nodes    int
	gpus     int     // per node
	cpus     float64 // per node; 0 means unlimited
	memoryGB float64 // per node

	ends      map[int]float64 // expected end time in seconds, by job ID
	tolerance float64         // allowed relative error of mean JCT; 0 checks every job

	// Set by run.
	published, simulated float64 // mean JCT in seconds
	mismatches           int     // jobs that end at another time
}

// run simulates until all jobs in s.ends complete, then compares the results.
func (s *simulation) run(d dataDir) error {
	config, err := s.config(d)
	if err != nil {
		return err
	}

	// The reference may cover only part of the trace, so stop after the last job that it lists.
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	unfinished := len(s.ends)
	config.Observe = func(e sim.Event) {
		if e.Type != "end" {
			return
		}
		if _, tracked := s.ends[e.Job.ID]; !tracked {
			return
		}
		unfinished--
		if unfinished == 0 {
			stop()
		}
	}

	result, err := sim.Run(ctx, config)
	stoppedOnPurpose := unfinished <= 0
	if err != nil && !stoppedOnPurpose {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	return s.compare(result)
}

// config reads the trace and builds the cluster, the cost model and the scheduler.
func (s *simulation) config(d dataDir) (sim.Config, error) {
	f, err := os.Open(d.path(s.trace))
	if err != nil {
		return sim.Config{}, err
	}
	defer f.Close()
	trace, err := workload.Read(f, "")
	if err != nil {
		return sim.Config{}, err
	}

	cluster, err := sim.Uniform(s.nodes, s.gpus, sim.FlatNetwork(10))
	if err != nil {
		return sim.Config{}, err
	}
	for i := range cluster.Nodes {
		cluster.Nodes[i].CPUs = s.cpus
		cluster.Nodes[i].MemoryGB = s.memoryGB
	}

	setup := s.setup
	setup.Cluster = cluster
	setup.Costs = &sim.Constant{Cluster: cluster}
	if s.steps != "" {
		setup.Costs, err = goodput.Read(d.path(s.steps), cluster)
		if err != nil {
			return sim.Config{}, err
		}
	}
	scheduler, err := policy.New(s.policy, &setup)
	if err != nil {
		return sim.Config{}, err
	}

	return sim.Config{
		Cluster:    cluster,
		Scheduler:  scheduler,
		Costs:      setup.Costs,
		Submitters: []sim.Submitter{trace.Submitter()},
		Quantum:    s.quantum,
	}, nil
}

// compare records the results in s and returns an error if result is outside of s.tolerance.
func (s *simulation) compare(result *sim.Result) error {
	const endTolerance = 1e-6 // seconds

	var publishedSum, simulatedSum float64 // of JCTs
	for _, jr := range result.Jobs {
		end, tracked := s.ends[jr.ID]
		if !tracked {
			continue
		}
		publishedSum += end - jr.Submit.Seconds()
		simulatedSum += jr.JCT().Seconds()
		if math.Abs(jr.End.Seconds()-end) > endTolerance {
			s.mismatches++
		}
	}

	jobs := len(s.ends)
	s.published = publishedSum / float64(jobs)
	s.simulated = simulatedSum / float64(jobs)

	jobsDiffer := s.tolerance == 0 && s.mismatches > 0
	meanDiffers := math.Abs(simulatedSum-publishedSum) > s.tolerance*publishedSum
	if jobsDiffer || meanDiffers {
		return fmt.Errorf("%s: results differ from the reference", s.name)
	}
	return nil
}
