package main

import (
	"fmt"
	"io"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/e2e/job"
)

// result is the outcome of a trial.
type result struct {
	Seed   uint64 `json:"seed"`
	Fault  string `json:"fault"`
	Hosts  int    `json:"hosts"`
	Ranks  int    `json:"ranks"`
	Target string `json:"target,omitempty"` // affected ranks or hosts

	Detected      []float64 `json:"detected,omitempty"`      // seconds until each healthy rank failed
	Late          int       `json:"late"`                    // detections that exceeded the bound
	Misattributed []string  `json:"misattributed,omitempty"` // errors that blame the wrong rank
	Unclear       []string  `json:"unclear,omitempty"`       // errors that lack required details
	Hangs         int       `json:"hangs"`
	WrongSums     int       `json:"wrong_sums"`
	Leftovers     []string  `json:"leftovers,omitempty"`
	OtherError    string    `json:"other_error,omitempty"`
	Logs          string    `json:"logs,omitempty"`
}

func (r *result) ok() bool {
	return r.Late+len(r.Misattributed)+len(r.Unclear)+r.Hangs+r.WrongSums+len(r.Leftovers) == 0 && r.OtherError == ""
}

var (
	unclearText = regexp.MustCompile(`context (deadline exceeded|canceled|ended)|%!|\\x`)
	rankAndHost = regexp.MustCompile(`rank \d+ \(host\d+`)
)

// recordError checks the latency, attribution and text of a healthy rank's error.
func (r *result) recordError(rank *job.Rank, e job.Event, after, bound time.Duration, validSuspects []int) {
	r.Detected = append(r.Detected, math.Round(after.Seconds()*1000)/1000)
	if after > bound {
		r.Late++
	}
	msg := fmt.Sprintf("%s: %s", rank.Name, e.Text)
	if !slices.Contains(validSuspects, e.FailedRank) {
		r.Misattributed = append(r.Misattributed, fmt.Sprintf("blamed rank %d, want one of %v: %s", e.FailedRank, validSuspects, msg))
	}
	if unclearText.MatchString(e.Text) || e.FailedRank >= 0 && !rankAndHost.MatchString(e.Text) || len(e.Text) > 1000 {
		r.Unclear = append(r.Unclear, msg)
	}
}

func (r result) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s; %d ranks on %d hosts:", r.Fault, r.Target, r.Ranks, r.Hosts)
	for what, n := range map[string]int{"late": r.Late, "hang": r.Hangs, "wrong sums": r.WrongSums} {
		if n > 0 {
			fmt.Fprintf(&b, " %d %s,", n, what)
		}
	}
	fmt.Fprintf(&b, " detected after %v s\n", r.Detected)
	for what, list := range map[string][]string{
		"misattributed": r.Misattributed,
		"unclear":       r.Unclear,
		"leftover":      r.Leftovers,
		"error":         {r.OtherError},
	} {
		for _, s := range list {
			if s != "" {
				fmt.Fprintf(&b, "  %s: %s\n", what, s)
			}
		}
	}
	fmt.Fprintf(&b, "  logs: %s", r.Logs)
	return b.String()
}

// printSummary prints a Markdown table with one row per fault kind and a total. It reports whether
// all trials passed.
func printSummary(w io.Writer, results []result) (ok bool) {
	ok = true
	fmt.Fprintln(w, "\n| fault | trials | median s | p99 s | max s | late | misattributed | hangs | wrong sums | leftovers | other |")
	fmt.Fprintln(w, "| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |")
	for _, f := range append(slices.Clone(faults), fault{name: "all"}) {
		var times []float64
		var n, late, misattributed, hangs, sums, left, other int
		for _, r := range results {
			if r.Fault != f.name && f.name != "all" {
				continue
			}
			n++
			times = append(times, r.Detected...)
			late += r.Late
			misattributed += len(r.Misattributed)
			hangs += r.Hangs
			sums += r.WrongSums
			left += len(r.Leftovers)
			other += len(r.Unclear)
			if r.OtherError != "" {
				other++
			}
			ok = ok && r.ok()
		}
		if n > 0 {
			fmt.Fprintf(w, "| %s | %d | %s | %s | %s | %d | %d | %d | %d | %d | %d |\n", f.name, n,
				quantile(times, 0.5), quantile(times, 0.99), quantile(times, 1), late, misattributed, hangs, sums, left, other)
		}
	}
	return ok
}

// quantile sorts times and formats their q-quantile. It returns "" if times is empty.
func quantile(times []float64, q float64) string {
	if len(times) == 0 {
		return ""
	}
	slices.Sort(times)
	return fmt.Sprintf("%.2f", times[int(math.Ceil(q*float64(len(times))))-1])
}
