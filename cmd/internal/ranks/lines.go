package ranks

import (
	"bytes"
	"io"
	"slices"
	"sync"
	"time"
)

const (
	maxLineLen     = 64 << 10    // longer lines are split
	redrawInterval = time.Second // minimum time between updates of a progress bar
)

// LineWriter buffers one output stream of a rank and writes complete lines through a shared
// Printer, so that lines from different ranks never interleave.
type LineWriter struct {
	printer *Printer
	to      Destination
	tail    *tail
	partial []byte // unterminated last line
	shown   time.Time
}

// Destination is a writer and a prefix for each line. If Label is empty, output is unmodified.
type Destination struct {
	To    io.Writer
	Label string
}

// Rank returns the writers for a rank's standard output and standard error.
func (p *Printer) Rank(out, err Destination) (stdout, stderr *LineWriter) {
	both := &tail{}
	return &LineWriter{printer: p, to: out, tail: both}, &LineWriter{printer: p, to: err, tail: both}
}

// Write implements io.Writer. It neither blocks nor fails; see Printer.Flush.
func (l *LineWriter) Write(b []byte) (int, error) {
	l.partial = append(l.partial, b...)
	ends := "\n"
	if l.to.Label == "" {
		ends = "\r\n" // let the terminal handle carriage returns
	}
	end := bytes.LastIndexAny(l.partial, ends) + 1
	if end == 0 && len(l.partial) >= maxLineLen {
		end = len(l.partial)
	}
	if end > 0 {
		l.print(l.partial[:end])
		l.partial = append(l.partial[:0], l.partial[end:]...)
	} else if l.to.Label != "" {
		l.redraw()
	}
	return len(b), nil
}

// redraw prints the latest state of a line that is overwritten with carriage returns, at most once
// per redrawInterval.
func (l *LineWriter) redraw() {
	end := bytes.LastIndexByte(l.partial[:max(0, len(l.partial)-1)], '\r') // a final CR may start a CRLF
	if end <= 0 {
		return
	}
	if time.Since(l.shown) >= redrawInterval {
		l.shown = time.Now()
		l.print(l.partial[:end])
	}
	l.partial = append(l.partial[:0], l.partial[bytes.LastIndexByte(l.partial[:end], '\r')+1:]...)
}

// flush writes any unterminated last line.
func (l *LineWriter) flush() {
	if len(l.partial) > 0 {
		l.print(l.partial)
		l.partial = nil
	}
}

// print writes text, which is one or more lines.
func (l *LineWriter) print(text []byte) {
	l.tail.add(text)
	if l.to.Label != "" {
		var labeled []byte
		for line := range bytes.Lines(text) {
			line = visible(line)
			labeled = append(append(append(labeled, l.to.Label...), line...), '\n')
		}
		text = labeled
	}
	l.printer.Print(l.to.To, text)
}

// visible returns the part of line after the last carriage return, without the line ending.
func visible(line []byte) []byte {
	line = bytes.TrimRight(line, "\r\n")
	return line[bytes.LastIndexByte(line, '\r')+1:]
}

// Last returns up to ten of the rank's most recent non-empty lines from both streams.
func (l *LineWriter) Last() []string { return l.tail.last() }

// tail retains the most recent output of a rank.
type tail struct {
	mu   sync.Mutex
	text []byte
}

const (
	tailLines = 10
	tailBytes = 4 << 10
)

func (t *tail) add(text []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, text[max(0, len(text)-tailBytes):]...)
	if more := len(t.text) - tailBytes; more > 0 {
		t.text = slices.Delete(t.text, 0, more)
	}
}

func (t *tail) last() (lines []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for line := range bytes.Lines(t.text) {
		if line = visible(line); len(line) > 0 {
			lines = append(lines, string(line))
		}
	}
	return lines[max(0, len(lines)-tailLines):]
}
