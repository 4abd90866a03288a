package main

import (
	"fmt"
	"io"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/e2e/job"
)

// result is what came of a fault.
type result struct {
	Seed   uint64 `json:"seed"`
	Fault  string `json:"fault"`
	Hosts  int    `json:"hosts"`
	Ranks  int    `json:"ranks"`
	Target string `json:"what,omitempty"` // to whom it happened

	Detected      []float64 `json:"detected,omitempty"` // seconds until each healthy rank had its error
	Late          int       `json:"late"`               // of them, later than the bound
	Misattributed []string  `json:"culprits,omitempty"` // errors that name the wrong one
	Unclear       []string  `json:"texts,omitempty"`    // errors that do not say what a user has to know
	Hangs         int       `json:"hangs"`
	WrongSums     int       `json:"wrong_sums"`
	Leftovers     []string  `json:"leftovers,omitempty"`
	OtherError    string    `json:"trouble,omitempty"` // anything else
	Logs          string    `json:"logs,omitempty"`
}

func (r *result) ok() bool {
	return r.Late+len(r.Misattributed)+len(r.Unclear)+r.Hangs+r.WrongSums+len(r.Leftovers) == 0 && r.OtherError == ""
}

var (
	unclearText = regexp.MustCompile(`context (deadline exceeded|canceled|ended)|%!|\\x`)
	rankAndHost = regexp.MustCompile(`rank \d+ \(host\d+`)
)

// recordError takes in the error of a healthy rank.
func (r *result) recordError(rank *job.Rank, e job.Event, after, bound time.Duration, validSuspects []int) {
	r.Detected = append(r.Detected, math.Round(after.Seconds()*1000)/1000)
	if after > bound {
		r.Late++
	}
	msg := fmt.Sprintf("%s: %s", rank.Name, e.Text)
	if !slices.Contains(validSuspects, e.FailedRank) {
		r.Misattributed = append(r.Misattributed, fmt.Sprintf("%d instead of %v: %s", e.FailedRank, validSuspects, msg))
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
	for what, list := range map[string][]string{"wrong culprit": r.Misattributed, "unclear": r.Unclear, "left": r.Leftovers, "trouble": {r.OtherError}} {
		for _, s := range list {
			if s != "" {
				fmt.Fprintf(&b, "  %s: %s\n", what, s)
			}
		}
	}
	fmt.Fprintf(&b, "  what the ranks printed: %s", r.Logs)
	return b.String()
}

// printSummary prints a line for each fault and one for all, and reports whether all bounds held.
func printSummary(w io.Writer, results []result) (ok bool) {
	ok = true
	fmt.Fprintln(w, "\n| fault | number | median s | p99 s | max s | late | wrong culprits | hangs | wrong sums | leftovers | other |")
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
			late, misattributed, hangs, sums, left = late+r.Late, misattributed+len(r.Misattributed), hangs+r.Hangs, sums+r.WrongSums, left+len(r.Leftovers)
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

// quantile is empty where the job goes on.
func quantile(times []float64, q float64) string {
	if len(times) == 0 {
		return ""
	}
	slices.Sort(times)
	return fmt.Sprintf("%.2f", times[int(math.Ceil(q*float64(len(times))))-1])
}
