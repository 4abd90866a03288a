package main

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// Control sequences of ECMA-48 and the VT100.
const (
	cursorHome  = "\x1b[H"
	eraseScreen = "\x1b[2J"
	eraseLine   = "\x1b[2K"
	eraseBelow  = "\x1b[J"
	wrapOff     = "\x1b[?7l"
	wrapOn      = "\x1b[?7h"
)

// printWatched prints a report. On a terminal, the report replaces the previous report. In a file or pipe, it is
// appended. printWatched does not use the terminal's alternate screen, so that the last report remains visible
// when the job has ended.
func (o *statusOptions) printWatched(report string) error {
	_, rows, err := term.GetSize(int(os.Stdout.Fd()))
	if err != nil || rows == 0 || os.Getenv("TERM") == "dumb" {
		return cli.WriteErr(fmt.Println(report))
	}

	text := redraw(report, rows)
	if !o.drawn {
		text = eraseScreen + text
		o.drawn = true
	}
	return cli.WriteErr(fmt.Print(text))
}

// redraw returns the output that replaces a screen of the given height with report. It overwrites line by
// line, which does not flicker, and neither wraps nor scrolls.
func redraw(report string, rows int) string {
	lines := strings.Split(strings.TrimSuffix(report, "\n"), "\n")

	var b strings.Builder
	b.WriteString(cursorHome + wrapOff)
	for _, line := range cutLines(lines, rows-1) { // the cursor needs the last row
		b.WriteString(eraseLine + line + "\n")
	}
	b.WriteString(wrapOn + eraseBelow)
	return b.String()
}

// cutLines returns at most limit lines, of which the last tells how many are missing, if any.
func cutLines(lines []string, limit int) []string {
	switch {
	case len(lines) <= limit:
		return lines
	case limit == 0:
		return nil
	}
	note := fmt.Sprintf("(%d more lines; enlarge the window or omit --watch)", len(lines)-limit+1)
	return append(slices.Clone(lines[:limit-1]), note)
}
