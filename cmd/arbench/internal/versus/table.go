package versus

import (
	"fmt"
	"io"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
)

// write prints the tables, one per number of ranks and configuration of the subject.
func write(out io.Writer, s samples, subject, description string) error {
	if len(s.medians) == 0 && len(s.failed) == 0 && len(s.wrong) == 0 {
		return fmt.Errorf("no rows")
	}
	iteration := "median iteration (slowest rank)"
	if s.mean {
		iteration = "mean iteration (slowest rank)"
	}
	fmt.Fprintf(out, "%s; rounds: %d. Times are medians over rounds of the %s, in µs.\n", description, len(s.rounds), iteration)
	fmt.Fprintf(out, "Each peer uses its best configuration per size. "+
		"Ratios are peer/%s within a round, as median [min–max]; above 1 means %s is faster.\n", subject, subject)
	all := func(cell) bool { return true }
	var behind []string
	cells := 0
	for _, ranks := range keys(&s, all, func(c cell) int { return c.Ranks }) {
		configs := keys(&s,
			func(c cell) bool { return c.Library == subject && c.Ranks == ranks }, func(c cell) string { return c.Config })
		if len(configs) == 0 {
			configs = []string{""} // no results for the subject
		}
		for _, config := range configs {
			compared, slower := writeTable(out, &s, subject, config, ranks)
			cells += compared
			behind = append(behind, slower...)
		}
	}
	switch {
	case len(behind) > 0:
		fmt.Fprintf(out, "\n%s is slower than the best peer in %d of %d cells: %s.\n",
			subject, len(behind), cells, strings.Join(behind, "; "))
	case cells > 0:
		fmt.Fprintf(out, "\n%s is not slower than the best peer in any of %d cells.\n", subject, cells)
	}
	writeExcluded(out, &s)
	return nil
}

// writeTable prints one table. It returns the number of cells that have a peer result and describes
// those in which the subject is slower.
func writeTable(out io.Writer, s *samples, subject, config string, ranks int) (cells int, behind []string) {
	selected := func(c cell) bool { return c.Ranks == ranks }
	peers := keys(s, func(c cell) bool { return selected(c) && isPeer(c.Library, subject) }, func(c cell) string { return c.Library })
	title := subject
	if config != "" {
		title += " (" + config + ")"
	}
	fmt.Fprintf(out, "\n**P = %d**\n\n| size | %s |", ranks, title)
	for _, p := range peers {
		fmt.Fprintf(out, " %s | %s/%s |", p, p, subject)
	}
	fmt.Fprintf(out, " best peer/%s | | CPU s/GB, best peer | lower bound, efficiency |\n|---|---|%s---|---|---|---|\n",
		subject, strings.Repeat("---|---|", len(peers)))
	for _, bytes := range keys(s, selected, func(c cell) int64 { return c.Bytes }) {
		own := cell{subject, config, ranks, bytes}
		fmt.Fprintf(out, "| %s | %s |", bench.FormatSize(int(bytes)), timing(s, own))
		for _, p := range peers {
			c, ok := s.best(p, ranks, bytes)
			if !ok {
				fmt.Fprint(out, " - | - |")
				continue
			}
			fmt.Fprintf(out, " %s %s | %s |", timing(s, c), c.Config, spread(s.ratios(c, own), len(s.rounds)))
		}
		best, b := s.bestPeer(subject, own)
		fmt.Fprintf(out, " %s | %s | %s, %s | %s |\n",
			spread(b, len(s.rounds)), verdict(b), s.cpuPerGB(own), s.cpuPerGB(best), s.efficiency(own))
		if len(b) > 0 {
			cells++
		}
		if verdict(b) == "behind" {
			behind = append(behind,
				fmt.Sprintf("%s on %d ranks, %s (x%.2f)", bench.FormatSize(int(bytes)), ranks, config, bench.Median(b)))
		}
	}
	return cells, behind
}

func isPeer(library, subject string) bool { return library != subject && library != Machine }

// efficiency formats the machine's lower bound and its ratio to the time of own.
func (s *samples) efficiency(own cell) string {
	limit, ok := s.best(Machine, own.Ranks, own.Bytes)
	shares := s.ratios(limit, own)
	if !ok || len(shares) == 0 {
		return "-"
	}
	return fmt.Sprintf("%s, %.0f %%", timing(s, limit), 100*bench.Median(shares))
}

// cpuPerGB formats the CPU seconds of all ranks per 10^9 bytes, including spin-waiting.
func (s *samples) cpuPerGB(c cell) string {
	if len(s.cpu[c]) == 0 || c.Bytes < 1<<16 {
		return "-"
	}
	return fmt.Sprintf("%.2f", bench.Median(s.cpu[c])*1e3/float64(c.Bytes))
}

// bestPeer returns the peer configuration with the lowest median across rounds, and the sorted
// per-round ratios of its time to that of own.
func (s *samples) bestPeer(subject string, own cell) (best cell, ratios []float64) {
	lowest := -1.0
	for _, lib := range keys(s,
		func(c cell) bool { return c.Ranks == own.Ranks && c.Bytes == own.Bytes && isPeer(c.Library, subject) },
		func(c cell) string { return c.Library }) {
		if c, ok := s.best(lib, own.Ranks, own.Bytes); ok && (lowest < 0 || s.overall(c) < lowest) {
			best, lowest = c, s.overall(c)
		}
	}
	return best, s.ratios(best, own)
}

// verdict classifies sorted ratios. The result is "even" if the rounds disagree and the median is
// within 5% of 1.
func verdict(ratios []float64) string {
	switch {
	case len(ratios) == 0:
		return "-"
	case ratios[0] > 1 || bench.Median(ratios) >= 1.05:
		return "ahead"
	case ratios[len(ratios)-1] < 1 || bench.Median(ratios) <= 0.95:
		return "behind"
	}
	return "even"
}

func timing(s *samples, c cell) string {
	if len(s.medians[c]) == 0 {
		return "-"
	}
	v := s.overall(c)
	if v < 1000 {
		return fmt.Sprintf("%.4g", v)
	}
	return fmt.Sprintf("%.0f", v)
}

// spread formats the median and range of sorted ratios, and their count if rounds are missing.
func spread(r []float64, rounds int) string {
	if len(r) == 0 {
		return "-"
	}
	text := fmt.Sprintf("x%.2f [%.2f–%.2f]", bench.Median(r), r[0], r[len(r)-1])
	if len(r) < rounds {
		text += fmt.Sprintf(" n=%d", len(r))
	}
	return text
}

func writeExcluded(out io.Writer, s *samples) {
	if len(s.wrong)+len(s.failed) == 0 {
		return
	}
	fmt.Fprint(out, "\nExcluded results:\n\n")
	for _, r := range s.wrong {
		fmt.Fprintf(out, "- %s %s, P = %d, %s, round %s: %d wrong elements\n",
			r.Library, r.Config, r.Ranks, bench.FormatSize(int(r.Bytes)), r.Round, r.Wrong)
	}
	for _, f := range s.failed {
		fmt.Fprintf(out, "- failed: %s\n", f)
	}
}
