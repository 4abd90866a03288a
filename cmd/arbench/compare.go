package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/compare"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

const compareHelp = `Compare two JSON reports written by arbench -J and show statistically
significant changes. NEW must contain every row of OLD.

OLD and NEW are files, or directories with the reports of several runs. Use
directories to account for run-to-run variation.

Exit status: 0 no regression, 1 regression, 2 the reports are not comparable.`

// compareCommand returns the "compare" subcommand.
func compareCommand() *cobra.Command {
	o := compare.Default
	var jsonPath string

	c, f := cli.Subcommand("compare", "compare two sets of results and detect regressions", compareHelp, nil)
	c.Use = "compare OLD NEW [flags]"
	c.Example = "arbench compare accepted.json today.json"
	c.Annotations = map[string]string{cli.InputSuffix: ".json"}
	c.ValidArgsFunction = cli.Files
	c.Args = func(_ *cobra.Command, args []string) error {
		if len(args) != 2 {
			return cli.Usagef("compare requires two arguments, OLD and NEW: reports from arbench -J or directories of them")
		}
		return nil
	}
	c.RunE = func(_ *cobra.Command, args []string) error {
		return runCompare(args[0], args[1], jsonPath, o)
	}

	f.Add("", "threshold", "PERCENT", "10", "ignore changes smaller than this",
		cli.Into(&o.Threshold, parsePercent), cli.NoCompletion)
	f.Add("", "alpha", "P", "0.001", "significance level for the comparison as a whole",
		cli.Into(&o.Alpha, parseProbability), cli.NoCompletion)
	f.AddOutput("J", "output-file", "write JSON to FILE; - writes it to stdout and the table to stderr",
		&jsonPath, cli.Files)
	return c
}

// runCompare compares the reports at two paths and prints the result. It fails if a measurement has
// become slower.
func runCompare(old, new, jsonPath string, o compare.Options) error {
	result, err := compareFiles(old, new, o)
	if err != nil {
		return cli.Usagef("%w", err)
	}
	if err := writeComparison(result, jsonPath); err != nil {
		return err
	}

	if result.Slower > 0 {
		return cli.Status(cli.Failed)
	}
	return nil
}

func compareFiles(old, new string, o compare.Options) (*compare.Comparison, error) {
	before, err := compare.Read(old)
	if err != nil {
		return nil, err
	}
	after, err := compare.Read(new)
	if err != nil {
		return nil, err
	}
	return compare.Compare(before, after, o)
}

// writeComparison prints the table and, if path is not empty, writes JSON to it.
func writeComparison(c *compare.Comparison, path string) error {
	var out io.Writer = os.Stdout
	if path == "-" {
		out = os.Stderr
	}
	if err := c.WriteTable(out); err != nil {
		return fmt.Errorf("print table: %w", err)
	}

	var files cli.OutputFiles
	files.Add(path, c.WriteJSON)
	if err := files.Err(); err != nil {
		return err
	}
	return files.Finish()
}

// parsePercent parses "10" or "10%" as the fraction 0.1.
func parsePercent(text string) (float64, error) {
	x, err := strconv.ParseFloat(strings.TrimSuffix(text, "%"), 64)
	inRange := x >= 0 // false for NaN
	if err != nil || !inRange {
		return 0, errors.New("want a non-negative percentage, such as 10")
	}
	return x / 100, nil
}

func parseProbability(text string) (float64, error) {
	x, err := strconv.ParseFloat(text, 64)
	inRange := x > 0 && x < 1 // false for NaN
	if err != nil || !inRange {
		return 0, errors.New("want a probability between 0 and 1, such as 0.001")
	}
	return x, nil
}
