// Command publish fills the tables of docs/performance.md from the saved output of the studies.
//
//	go run ./bench/internal/publish [STUDY...]
//
// It first saves the named studies, by copying them from out/results to docs/data. Run it in the root
// of the repository.
//
// The page marks the place of a table with the study and the columns that it wants:
//
//	<!-- begin ring: library | median -->
//	<!-- end -->
//
// It gets the rows of all tables of that study that have these columns, and a caption with the command and
// the machine. A column of the form NAME=VALUE is not shown, but selects the rows with that value. Markers use the
// labels of the study's output, which the table replaces with the words in labels.go.
package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
)

const (
	outputDir = "out/results"
	dataDir   = "docs/data"
	pageFile  = "docs/performance.md"
)

var marker = regexp.MustCompile(`(?s)(<!-- begin (\w+): ([^\n]+) -->\n).*?<!-- end -->`)

func main() {
	if err := publish(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "publish:", err)
		os.Exit(1)
	}
}

func publish(studies []string) error {
	root := os.DirFS(".")
	for _, name := range studies {
		if err := save(root, name); err != nil {
			return err
		}
	}

	page, err := generate(root)
	if err != nil {
		return err
	}
	return os.WriteFile(pageFile, []byte(page), 0o644)
}

// save copies the output and the chart of a study to dataDir, if they can be published.
func save(root fs.FS, name string) error {
	s, err := readStudy(root, outputDir, name)
	if err != nil {
		return err
	}
	if s.weakness != nil {
		return fmt.Errorf("study %s: %w", name, s.weakness)
	}

	files, err := fs.Glob(root, path.Join(outputDir, name+".*"))
	if err != nil {
		return err
	}
	for _, file := range files {
		data, err := fs.ReadFile(root, file)
		if err != nil {
			return err
		}
		if err := os.WriteFile(path.Join(dataDir, path.Base(file)), data, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// generate returns the text that the page should have.
func generate(root fs.FS) (string, error) {
	page, err := fs.ReadFile(root, pageFile)
	if err != nil {
		return "", err
	}
	return fill(root, string(page))
}

// fill replaces the text between the markers of a page.
func fill(root fs.FS, page string) (string, error) {
	if len(marker.FindAllString(page, -1)) != strings.Count(page, "<!-- begin") {
		return "", errors.New("a marker is malformed or lacks its <!-- end -->")
	}

	var errs []error
	filled := marker.ReplaceAllStringFunc(page, func(old string) string {
		match := marker.FindStringSubmatch(old)
		begin, name, columns := match[1], match[2], match[3]

		text, err := render(root, name, columns)
		errs = append(errs, err)
		return begin + "\n" + text + "\n\n<!-- end -->"
	})
	return filled, errors.Join(errs...)
}

// render returns the given columns of a saved study as a table with a caption.
func render(root fs.FS, name, columns string) (string, error) {
	s, err := readStudy(root, dataDir, name)
	if err != nil {
		return "", err
	}

	var selected table
	for _, column := range splitRow(columns) {
		if column, value, isFilter := strings.Cut(column, "="); isFilter {
			s.keepRows(column, value)
		} else {
			selected.columns = append(selected.columns, column)
		}
	}

	for _, t := range s.tables {
		selected.appendRowsOf(t)
	}
	if len(selected.rows) == 0 {
		return "", fmt.Errorf("study %s has no rows with the columns %q", name, columns)
	}
	return selected.markdown() + "\n" + s.caption(), nil
}
