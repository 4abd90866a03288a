package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// tiresias compares against the original Tiresias simulator and a version with its demotion timer
// fixed.
func (d dataDir) tiresias() error {
	references, err := d.references("reference/tiresias/perjob.csv", "end_s", "variant", "trace", "cluster", "policy")
	if err != nil {
		return err
	}

	// The keys are the names that the reference uses.
	policies := map[string]string{
		"fifo":             "fifo",
		"fjf":              "fifo-backfill",
		"sjf":              "smallest",
		"shortest":         "srtf",
		"shortest-gpu":     "srsf",
		"dlas":             "tiresias-time",
		"dlas-gpu":         "tiresias",
		"dlas-gpu-1":       "tiresias,promote=1",
		"dlas-gpu-gittins": "gittins,history=" + d.path("traces/tiresias/yarn-gput1000.csv"),
	}
	traces := map[string]string{
		"60_job":    "traces/tiresias/60_job.csv",
		"philly480": "traces/philly/philly480_tiresias_format.csv",
	}

	var errs []error
	byPolicy := map[string][]simulation{}
	for _, ref := range references {
		s := simulation{
			name:   "tiresias " + ref.name,
			policy: policies[ref.parameters["policy"]],
			trace:  traces[ref.parameters["trace"]],
			ends:   ref.ends,
		}
		_, err := fmt.Sscanf(ref.parameters["cluster"], "n%dg%d", &s.nodes, &s.gpus)
		if err != nil || s.policy == "" || s.trace == "" {
			return fmt.Errorf("%s: unknown cluster, policy or trace", s.name)
		}

		// A variant is "orig" or "fixed", followed by "-q325" if it overrides the queue limits.
		variant := ref.parameters["variant"]
		if strings.HasSuffix(variant, "-q325") {
			s.policy += ",limits=325/720"
		}
		if strings.HasPrefix(variant, "orig") {
			s.setup.Emulate = "tiresias"
		}
		errs = append(errs, s.run(d))

		name := ref.parameters["policy"]
		byPolicy[name] = append(byPolicy[name], s)
	}

	for _, name := range slices.Sorted(maps.Keys(byPolicy)) {
		printSummary(name, byPolicy[name])
	}
	return errors.Join(errs...)
}
