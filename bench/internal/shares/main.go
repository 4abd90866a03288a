// Command shares summarizes comparisons on several networks by each library's share of the lower bound.
//
//	go run ./bench/internal/shares IMAGE.svg NETWORK=REPORT.json...
//
// Each report is the output of arbench vs -J for one case. The command draws the chart and prints its values as
// Markdown tables. A library's tuned result is that of its best configuration on that network.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

// A share is the lower bound divided by a time, with its 95% confidence interval.
type share struct{ Median, Low, High float64 }

// A result is the share of one configuration, such as "openmpi default".
type result struct {
	Configuration string `json:"peer"`
	Share         share  `json:"peer_share"`
}

// A series is a bar in the chart of each network.
type series struct {
	label  string
	prefix string // of the configurations of which it shows the best
	color  int    // an index for figure.Color
	pale   bool
}

var allSeries = []series{
	{label: "Ringo, default", prefix: "ringo", color: 0},
	{label: "Open MPI, default", prefix: "openmpi default", color: 1, pale: true},
	{label: "Open MPI, tuned", prefix: "openmpi", color: 1},
	{label: "MPICH, default", prefix: "mpich default+huge", color: 2, pale: true},
	{label: "MPICH, tuned", prefix: "mpich", color: 2},
	{label: "Gloo, default", prefix: "gloo default", color: 3, pale: true},
	{label: "Gloo, tuned", prefix: "gloo", color: 3},
}

// A network holds one result for each of allSeries.
type network struct {
	name    string
	results []result
}

func main() {
	if err := run(os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "shares:", err)
		os.Exit(1)
	}
}

func run(args []string, out io.Writer) error {
	if len(args) < 2 {
		return errors.New("want the arguments IMAGE.svg NETWORK=REPORT.json")
	}
	imagePath, reports := args[0], args[1:]

	var networks []network
	for _, arg := range reports {
		name, path, _ := strings.Cut(arg, "=")
		results, err := readResults(path)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		networks = append(networks, network{name, results})
	}

	writeTable(out, "share of the lower bound", networks, func(r result) string {
		return fmt.Sprintf("%.0f%% (%.1f–%.1f)", 100*r.Share.Median, 100*r.Share.Low, 100*r.Share.High)
	})
	writeTable(out, "configuration", networks, func(r result) string { return r.Configuration })

	var image bytes.Buffer
	if err := draw(&image, strings.TrimPrefix(filepath.Ext(imagePath), "."), networks); err != nil {
		return err
	}
	return os.WriteFile(imagePath, image.Bytes(), 0o644)
}

// readResults returns the result of each of allSeries in a report.
func readResults(path string) ([]result, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	var report struct {
		Tables []struct {
			Cells []struct {
				Share  share `json:"ringo_share"`
				Ratios []result
			}
		}
	}
	if err := json.Unmarshal(data, &report); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if len(report.Tables) != 1 || len(report.Tables[0].Cells) != 1 {
		return nil, fmt.Errorf("%s: want a report of one case, with one kind of memory and data", path)
	}
	cell := report.Tables[0].Cells[0]
	all := append([]result{{"ringo", cell.Share}}, cell.Ratios...)

	var results []result
	for _, s := range allSeries {
		best := s.best(all)
		if best.Share.High == 0 {
			return nil, fmt.Errorf("%s has no confidence interval for %s; that takes a verdict and six rounds", path, s.label)
		}
		results = append(results, best)
	}
	return results, nil
}

// best returns the result of s with the largest share, or the zero value if there is none.
func (s series) best(results []result) result {
	var best result
	for _, r := range results {
		if s.includes(r.Configuration) && r.Share.Median > best.Share.Median {
			best = r
		}
	}
	return best
}

// includes reports whether a configuration belongs to s. A prefix matches whole words, so "openmpi default" does
// not include "openmpi default+huge".
func (s series) includes(configuration string) bool {
	return strings.HasPrefix(configuration+" ", s.prefix+" ")
}

// writeTable writes a row for each series, and a column for each network.
func writeTable(w io.Writer, title string, networks []network, format func(result) string) {
	fmt.Fprintf(w, "\n| %s |", title)
	for _, n := range networks {
		fmt.Fprintf(w, " %s |", n.name)
	}
	fmt.Fprintf(w, "\n|---|%s\n", strings.Repeat("---|", len(networks)))

	for i, s := range allSeries {
		fmt.Fprintf(w, "| %s |", s.label)
		for _, n := range networks {
			fmt.Fprintf(w, " %s |", format(n.results[i]))
		}
		fmt.Fprintln(w)
	}
}
