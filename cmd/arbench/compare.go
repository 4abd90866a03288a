package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/compare"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// compareCommand is "arbench compare".
func compareCommand() *cobra.Command {
	o := compare.Default
	var json string
	c, f := cli.Subcommand("compare", "what became slower or faster between two results", `Compares two results of arbench -J, and shows which times became slower or
faster beyond the spread. NEW must have all rows of OLD.

OLD and NEW are files, or folders with the results of several runs each: those
also show how much runs differ, which one run cannot know.

Exit status: 0 nothing is slower; 1 something is; 2 the two cannot be compared.`, nil)
	c.Use, c.Example = "compare OLD NEW [flags]", "arbench compare accepted.json today.json"
	c.ValidArgsFunction = cli.Files
	c.Args = func(_ *cobra.Command, args []string) error {
		if len(args) != 2 {
			return cli.Usagef("give two results of arbench -J, the old one first; several runs of a side go into a folder")
		}
		return nil
	}
	c.RunE = func(_ *cobra.Command, args []string) error {
		result, err := compareFiles(args[0], args[1], o)
		if err != nil {
			return cli.Usagef("%w", err)
		}
		if err := writeComparison(result, json); err != nil {
			return err
		}
		if result.Slower > 0 {
			return cli.Status(cli.Failed)
		}
		return nil
	}
	f.Add("", "threshold", "PERCENT", "10", "smaller changes do not count", cli.Into(&o.Threshold, parsePercent), cli.NoCompletion)
	f.Add("", "alpha", "P", "0.001", "how likely it may be that chance alone changes any row", cli.Into(&o.Alpha, parseProbability), cli.NoCompletion)
	f.Add("J", "output-file", "FILE", "", "write JSON; - is standard output, the table then goes to standard error", cli.Into(&json, cli.String), cli.Files)
	return c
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

// writeComparison prints the table, and writes JSON to path unless that is empty.
func writeComparison(c *compare.Comparison, path string) error {
	var out io.Writer = os.Stdout
	if path == "-" {
		out = os.Stderr
	}
	if err := c.WriteTable(out); err != nil {
		return fmt.Errorf("print the table: %w", err)
	}
	switch path {
	case "":
		return nil
	case "-":
		return c.WriteJSON(os.Stdout)
	}
	file, err := bench.CreateOutFile(path)
	if err != nil {
		return cli.Usagef("%w", err)
	}
	return file.Finish(c.WriteJSON)
}

// parsePercent reads a share as "10" or "10%".
func parsePercent(text string) (float64, error) {
	x, err := strconv.ParseFloat(strings.TrimSuffix(text, "%"), 64)
	if err != nil || !(x >= 0) {
		return 0, errors.New("give a percentage from 0 on, such as 10")
	}
	return x / 100, nil
}

func parseProbability(text string) (float64, error) {
	x, err := strconv.ParseFloat(text, 64)
	if err != nil || !(x > 0 && x < 1) {
		return 0, errors.New("give a probability between 0 and 1, such as 0.001")
	}
	return x, nil
}
