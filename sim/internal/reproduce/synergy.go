package main

import (
	"errors"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim/policy"
)

// synergy compares against the Synergy simulator.
func (d dataDir) synergy() error {
	rows, err := d.rows("reference/synergy/perjob.csv")
	if err != nil {
		return err
	}
	names, ends := groupEndTimes(rows,
		func(r map[string]string) string { return r["policy"] + " " + r["alloc"] }, "job_id", "finish_s")
	var errs []error
	for _, name := range names {
		w := strings.Fields(strings.ToLower(name))
		errs = append(errs, d.run(&simulation{name: "synergy " + name, policy: "synergy,order=" + w[0] + ",alloc=" + w[1],
			trace: "traces/synergy/dynamic_srtf.log", nodes: 4, gpus: 8, cpus: 24, memoryGB: 500, quantum: 300 * time.Second,
			ends: ends[name], setup: policy.Setup{Emulate: "synergy"}}))
	}
	return errors.Join(errs...)
}
