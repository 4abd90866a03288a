package ranks

import (
	"bytes"
	"io"
	"slices"
	"sync"
	"time"
)

const (
	maxLineLen     = 16 << 20    // longer lines are split, to bound the memory
	redrawInterval = time.Second // minimum time between updates of a progress bar
)

// LineWriter buffers one output stream of a rank and writes complete lines through a shared
// Printer, so that lines from different ranks never interleave.
type LineWriter struct {
	printer    *Printer
	to         Destination
	tail       *tail
	partial    []byte // unterminated last line
	lastRedraw time.Time
}

// Destination is a writer and a prefix for each line. If Label is empty, output is unmodified.
type Destination struct {
	To    io.Writer
	Label string
	// IsTerminal is set if a carriage return makes To overwrite the line. Anywhere else, it is part of the line.
	IsTerminal bool
}

// Rank returns the writers for a rank's standard output and standard error.
func (p *Printer) Rank(out, err Destination) (stdout, stderr *LineWriter) {
	shared := &tail{}
	stdout = &LineWriter{printer: p, to: out, tail: shared}
	stderr = &LineWriter{printer: p, to: err, tail: shared}
	return stdout, stderr
}

// Write implements io.Writer. It neither blocks nor fails; see Printer.Flush.
func (l *LineWriter) Write(b []byte) (int, error) {
	l.partial = append(l.partial, b...)

	end := l.printableLen(b)
	if end > 0 {
		l.print(l.partial[:end])
		l.partial = bytes.Clone(l.partial[end:]) // frees the memory of a long line
	} else if l.to.IsTerminal {
		l.redraw()
	}
	return len(b), nil
}

// printableLen returns the number of bytes at the start of l.partial that need not wait for more. l.partial ends
// with added, and has no end of a line before that.
func (l *LineWriter) printableLen(added []byte) int {
	lineEnds := "\n"
	if l.to.IsTerminal && l.to.Label == "" {
		lineEnds = "\r\n" // let the terminal handle carriage returns
	}

	if last := bytes.LastIndexAny(added, lineEnds); last >= 0 {
		return len(l.partial) - len(added) + last + 1
	}
	if len(l.partial) >= maxLineLen {
		return len(l.partial)
	}
	return 0
}

// redraw prints the latest state of a line that is overwritten with carriage returns, at most once
// per redrawInterval. In "10%\r20%\r30", that is "20%", since "30" may be incomplete.
//
// It is only for terminals. In a file, a carriage return may be a part of the data, so the text before it
// must not be dropped.
func (l *LineWriter) redraw() {
	withoutLastByte := l.partial[:max(0, len(l.partial)-1)] // a final CR may start a CRLF
	stateEnd := bytes.LastIndexByte(withoutLastByte, '\r')
	if stateEnd <= 0 {
		return
	}

	if time.Since(l.lastRedraw) >= redrawInterval {
		l.lastRedraw = time.Now()
		l.print(l.partial[:stateEnd])
	}

	// Drop the earlier states, so that a progress bar does not grow to maxLineLen.
	stateStart := bytes.LastIndexByte(l.partial[:stateEnd], '\r') + 1
	l.partial = append(l.partial[:0], l.partial[stateStart:]...)
}

// Ready implements Output.
func (l *LineWriter) Ready() <-chan struct{} { return l.printer.drained(maxQueued) }

// Flush writes any unterminated last line.
func (l *LineWriter) Flush() {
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
			labeled = append(labeled, l.to.Label...)
			labeled = append(labeled, l.content(line)...)
			labeled = append(labeled, '\n')
		}
		text = labeled
	}
	l.printer.Print(l.to.To, text)
}

// content returns what follows the label of line, without the newline.
func (l *LineWriter) content(line []byte) []byte {
	if l.to.IsTerminal { // a carriage return would overwrite the label
		return visible(line)
	}
	return bytes.TrimSuffix(line, []byte("\n"))
}

// Last returns up to ten of the rank's most recent non-empty lines from both streams.
func (l *LineWriter) Last() []string { return l.tail.last() }

// visible returns the part of line after the last carriage return, without the line ending.
func visible(line []byte) []byte {
	line = bytes.TrimRight(line, "\r\n")
	return line[bytes.LastIndexByte(line, '\r')+1:]
}

// tail retains the most recent output of a rank.
type tail struct {
	mu   sync.Mutex // each of the rank's two streams is copied by a goroutine of its own
	text []byte
}

const (
	tailLines = 10
	tailBytes = 4 << 10
)

func (t *tail) add(text []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()

	newest := text[max(0, len(text)-tailBytes):]
	t.text = append(t.text, newest...)
	if excess := len(t.text) - tailBytes; excess > 0 {
		t.text = slices.Delete(t.text, 0, excess)
	}
}

func (t *tail) last() []string {
	t.mu.Lock()
	defer t.mu.Unlock()

	var lines []string
	for line := range bytes.Lines(t.text) {
		if shown := visible(line); len(shown) > 0 {
			lines = append(lines, string(shown))
		}
	}
	return lines[max(0, len(lines)-tailLines):]
}
