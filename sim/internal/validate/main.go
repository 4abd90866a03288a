// Command validate compares the simulator with published simulators, job by job, and prints the results
// as Markdown tables. Its argument is a directory of traces and reference results, which are not part
// of this repository:
//
//	traces/tiresias   from simulator/ of github.com/SymbioticLab/Tiresias
//	traces/philly     480 jobs of github.com/msr-fiddle/philly-traces, in the format of Tiresias
//	traces/pollux     from simulator/ of github.com/petuum/adaptdl, branch osdi21-artifact
//	traces/synergy    from simulator/deploy_trace of github.com/msr-fiddle/synergy
//	reference/SYSTEM  the results of the authors' code, for tiresias, blox, gavel and synergy
package main

import (
	"compress/gzip"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: validate DIR (must contain traces/ and reference/)")
		os.Exit(2)
	}
	if err := compare(dataDir(os.Args[1])); err != nil {
		fmt.Fprintln(os.Stderr, "validate:", err)
		os.Exit(1)
	}
}

// compare prints one table per system and returns an error if any result differs from its reference.
func compare(d dataDir) error {
	const jctColumns = "Jobs that differ | Reference mean JCT (s) | Simulated mean JCT (s)"

	var errs []error
	for _, system := range []struct {
		name, columns string
		printRows     func() error
	}{
		{"Tiresias", jctColumns, d.tiresias},
		{"Blox", jctColumns, d.blox},
		{"Pollux", jctColumns, d.pollux},
		{"Gavel", "Objectives that differ | Reference makespan (s) | Computed makespan (s)", d.gavel},
		{"Synergy", jctColumns, d.synergy},
	} {
		fmt.Printf("### %s\n\n| Experiment | Jobs | %s |\n|---|--:|--:|--:|--:|\n", system.name, system.columns)
		errs = append(errs, system.printRows())
		fmt.Println()
	}
	return errors.Join(errs...)
}

// printRow prints a row under the header that compare prints.
func printRow(name string, jobs, mismatches int, published, simulated float64) {
	fmt.Printf("| %s | %d | %d | %.1f | %.1f |\n", name, jobs, mismatches, published, simulated)
}

// printSummary prints one row for several simulations, with their total counts and the mean of their
// mean JCTs, which it returns.
func printSummary(name string, all []simulation) (published, simulated float64) {
	var jobs, mismatches int
	for _, s := range all {
		jobs += len(s.ends)
		mismatches += s.mismatches
		published += s.published / float64(len(all))
		simulated += s.simulated / float64(len(all))
	}

	printRow(fmt.Sprintf("%s (%d runs)", name, len(all)), jobs, mismatches, published, simulated)
	return published, simulated
}

// dataDir is the directory of traces and reference results.
type dataDir string

func (d dataDir) path(name string) string {
	return filepath.Join(string(d), name)
}

// csvRow holds the values of a row by column name.
type csvRow map[string]string

// rows reads an optionally gzipped CSV file with a header.
func (d dataDir) rows(name string) ([]csvRow, error) {
	f, err := os.Open(d.path(name))
	if err != nil {
		return nil, err
	}
	defer f.Close()

	var r io.Reader = f
	if strings.HasSuffix(name, ".gz") {
		r, err = gzip.NewReader(f)
		if err != nil {
			return nil, err
		}
	}
	lines, err := csv.NewReader(r).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(lines) == 0 {
		return nil, fmt.Errorf("%s is empty; want a CSV file with a header", d.path(name))
	}

	// The CSV reader has checked that every line has as many values as the header.
	header := lines[0]
	var rows []csvRow
	for _, values := range lines[1:] {
		row := csvRow{}
		for i, value := range values {
			row[header[i]] = value
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// reference holds the published results of one experiment.
type reference struct {
	name       string          // the values of the parameters, separated by spaces
	parameters csvRow          // the experiment's first row
	ends       map[int]float64 // end time in seconds, by job ID
}

// references reads a file with one row per experiment and job. Rows that agree in parameterColumns
// belong to one experiment. The result is in order of first appearance.
func (d dataDir) references(file, endColumn string, parameterColumns ...string) ([]*reference, error) {
	rows, err := d.rows(file)
	if err != nil {
		return nil, err
	}

	var all []*reference
	byName := map[string]*reference{}
	for _, row := range rows {
		var values []string
		for _, column := range parameterColumns {
			values = append(values, row[column])
		}
		name := strings.Join(values, " ")

		ref := byName[name]
		if ref == nil {
			ref = &reference{name: name, parameters: row, ends: map[int]float64{}}
			byName[name] = ref
			all = append(all, ref)
		}

		id, err := strconv.Atoi(row["job_id"])
		if err != nil {
			return nil, fmt.Errorf("%s: job_id: %w", d.path(file), err)
		}
		end, err := strconv.ParseFloat(row[endColumn], 64)
		if err != nil {
			return nil, fmt.Errorf("%s: %s of job %d: %w", d.path(file), endColumn, id, err)
		}
		ref.ends[id] = end
	}
	return all, nil
}
