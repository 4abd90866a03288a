// Package csvtext writes CSV files in which a spreadsheet finds no formulas.
//
// Names come from users and from their traces. A spreadsheet evaluates a cell such as =baseline even if it is
// quoted, but shows it as text if it begins with an apostrophe.
package csvtext

import (
	"encoding/csv"
	"io"
	"regexp"
	"strings"
)

var (
	// formula also matches after apostrophes, so that =a and '=a remain different names. It matches after
	// quotation marks too, because a reader removes those of a comment.
	formula = regexp.MustCompile(`^['"]*[-+=@\t\r]`)
	number  = regexp.MustCompile(`^[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?$`)
)

// escape puts an apostrophe before a cell that looks like a formula and is not a number.
func escape(cell string) string {
	if formula.MatchString(cell) && !number.MatchString(cell) {
		return "'" + cell
	}
	return cell
}

func escapeAll(cells []string) []string {
	escaped := make([]string, len(cells))
	for i, cell := range cells {
		escaped[i] = escape(cell)
	}
	return escaped
}

// Write writes rows to w.
func Write(w io.Writer, rows ...[]string) error {
	c := csv.NewWriter(w)
	for _, row := range rows {
		if err := c.Write(escapeAll(row)); err != nil {
			return err
		}
	}
	c.Flush()
	return c.Error()
}

// WriteComment writes each line of text after "# ". A spreadsheet knows no comments, and so it starts a
// new cell at each comma.
func WriteComment(w io.Writer, text string) error {
	isLineBreak := func(c rune) bool { return c == '\n' || c == '\r' }
	for line := range strings.FieldsFuncSeq(text, isLineBreak) {
		cells := escapeAll(strings.Split("# "+line, ","))
		if _, err := io.WriteString(w, strings.Join(cells, ",")+"\n"); err != nil {
			return err
		}
	}
	return nil
}
