package main

import (
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim/policy"
)

// blox compares against the published Blox results.
func (d dataDir) blox() error {
	references, err := d.references("reference/blox/authors_perjob.csv.gz", "complete_s", "load", "scheduler", "admission")
	if err != nil {
		return err
	}

	var errs []error
	for _, ref := range references {
		s := simulation{
			name:    "blox " + ref.name,
			policy:  strings.ToLower(ref.parameters["scheduler"]),
			setup:   policy.Setup{Emulate: "blox"},
			trace:   "reference/blox/trace_bursty_load" + ref.parameters["load"] + ".csv.gz",
			nodes:   32,
			gpus:    4,
			quantum: 300 * time.Second,
			ends:    ref.ends,
		}

		// The admission policy is "AcceptAll", or has a limit as in "LoadBasedAccept-1.2x".
		_, limitText, limited := strings.Cut(ref.parameters["admission"], "-")
		if limited {
			limit, err := strconv.ParseFloat(strings.TrimSuffix(limitText, "x"), 64)
			if err != nil {
				return err
			}
			s.setup.Customize = func(p *policy.Policy) error {
				p.Admission = policy.ByLoad(limit)
				return nil
			}
		}
		errs = append(errs, s.run(d))
		printRow(ref.name, len(s.ends), s.mismatches, s.published, s.simulated)
	}
	return errors.Join(errs...)
}
