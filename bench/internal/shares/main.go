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

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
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
	// optional is set if only some networks have the series. Its result is zero on the others.
	optional bool
}

var allSeries = []series{
	{label: "Ringo, default", prefix: "ringo", color: 0},
	{label: "Ringo, zones labeled", prefix: "forced labels", color: 4, optional: true},
	{label: "Open MPI, default", prefix: "openmpi default", color: 1, pale: true},
	{label: "Open MPI, tuned", prefix: "openmpi", color: 1},
	{label: "MPICH, default", prefix: "mpich default+huge", color: 2, pale: true},
	{label: "MPICH, tuned", prefix: "mpich", color: 2},
	{label: "Gloo, default", prefix: "gloo default", color: 3, pale: true},
	{label: "Gloo, tuned", prefix: "gloo", color: 3},
}

// A network holds one result for each of allSeries.
type network struct {
	name       string
	conditions string // its hosts, their rate and the size of the call, in two lines
	results    []result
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
		n, err := readNetwork(name, path)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		networks = append(networks, n)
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

// A report holds the fields that this command needs from the output of arbench vs -J.
type report struct {
	Network string // as in "4 emulated hosts, 0.5 Gbit/s, 250µs one way"
	Failed  []string
	Tables  []struct {
		Cells []struct {
			Size   int
			Share  share `json:"ringo_share"`
			Ratios []result
		}
	}
}

// readNetwork reads the report of a network.
func readNetwork(name, path string) (network, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return network{}, err
	}
	var r report
	if err := json.Unmarshal(data, &r); err != nil {
		return network{}, fmt.Errorf("%s: %w", path, err)
	}

	links := strings.Split(r.Network, ", ")
	switch {
	case len(links) < 2 || len(r.Tables) != 1 || len(r.Tables[0].Cells) != 1:
		return network{}, fmt.Errorf("%s: want a report of one case, on a network with a known rate", path)
	case len(r.Failed) > 0: // the missing configuration might be a library's best
		return network{}, fmt.Errorf("%s has a failure: %s", path, r.Failed[0])
	}

	cell := r.Tables[0].Cells[0]
	all := append([]result{{"ringo", cell.Share}}, cell.Ratios...)
	n := network{name: name, conditions: fmt.Sprintf("%s\n%s, %siB", links[0], links[1], bytesize.Short(cell.Size))}
	for _, s := range allSeries {
		best := s.best(all)
		isAbsent := s.optional && best.Configuration == ""
		if best.Share.High == 0 && !isAbsent {
			return network{}, fmt.Errorf("%s has no confidence interval for %s; that takes a verdict and six rounds", path, s.label)
		}
		n.results = append(n.results, best)
	}
	return n, nil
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
			text := "-"
			if r := n.results[i]; r.Configuration != "" {
				text = format(r)
			}
			fmt.Fprintf(w, " %s |", text)
		}
		fmt.Fprintln(w)
	}
}
