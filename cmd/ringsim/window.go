package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/report"
)

// parseWindow parses two percentages such as "20:90".
func parseWindow(text string) (sim.Window, error) {
	left, right, _ := strings.Cut(text, ":")
	from, fromErr := cli.Float(left)
	to, toErr := cli.Float(right)
	inOrder := 0 <= from && from < to && to <= 100
	if fromErr != nil || toErr != nil || !inOrder {
		return sim.Window{}, errors.New("want two increasing percentages, such as 20:90")
	}
	return sim.Window{From: from / 100, To: to / 100}, nil
}

// noteCaveats names the measurement window and warns of unstable queues.
func noteCaveats(all ...report.Series) {
	window := all[0].Runs[0].Window // the same for all runs
	if window != sim.WholeRun {
		notes.Addf("measured the jobs submitted from %.4g%% to %.4g%% of the arrival period", 100*window.From, 100*window.To)
	}

	for _, series := range all {
		if unstable := series.Unstable(); unstable > 0 {
			runs := fmt.Sprintf("%d of %d runs of %s (hints %s)", unstable, len(series.Runs), series.Policy, series.Hints)
			notes.AddItem("warning: the queue looks unstable in ", runs,
				"; it kept growing, so the times depend on the number of jobs; lower the load")
		}
	}
}
