package main

import (
	"errors"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim/policy"
)

// synergy compares against the Synergy simulator.
func (d dataDir) synergy() error {
	references, err := d.references("reference/synergy/perjob.csv", "finish_s", "policy", "alloc")
	if err != nil {
		return err
	}

	var errs []error
	for _, ref := range references {
		order := strings.ToLower(ref.parameters["policy"])
		alloc := strings.ToLower(ref.parameters["alloc"])
		s := simulation{
			name:     "synergy " + ref.name,
			policy:   "synergy,order=" + order + ",alloc=" + alloc,
			setup:    policy.Setup{Emulate: "synergy"},
			trace:    "traces/synergy/dynamic_srtf.log",
			nodes:    4,
			gpus:     8,
			cpus:     24,
			memoryGB: 500,
			quantum:  300 * time.Second,
			ends:     ref.ends,
		}
		errs = append(errs, s.run(d))
		printRow(ref.name, len(s.ends), s.mismatches, s.published, s.simulated)
	}
	return errors.Join(errs...)
}
