package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestRedrawNeverScrolls(t *testing.T) {
	for _, findings := range []int{1, 40} {
		report := "Diagnosis:\n" + strings.Repeat("- finding\n", findings) + strings.Repeat("table\n", 30)
		for rows := 5; rows < 80; rows++ {
			text := redraw(report, rows)
			assert.True(t, strings.HasPrefix(text, cursorHome))
			assert.Equal(t, min(rows-1, 31+findings), strings.Count(text, "\n"), "%d rows", rows)
			assert.Equal(t, rows <= 31+findings, strings.Contains(text, "more lines"), "%d rows", rows)
			assert.Contains(t, text, "- finding", "%d rows", rows)
		}
		for rows := 1; rows < 5; rows++ {
			assert.Equal(t, rows-1, strings.Count(redraw(report, rows), "\n"))
		}
	}
}
