package plantest

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// ParsePlan parses the exact format written by [schedule.Plan.String], using memory proportional to
// the input. Syntax errors include the line number. The returned plan passes
// [schedule.Plan.Validate], but its data flow may be wrong.
func ParsePlan(text []byte) (schedule.Plan, error) {
	ps := parser{rest: text}
	if err := ps.parse(); err != nil {
		return schedule.Plan{}, fmt.Errorf("schedule: line %d: %w", ps.line, err)
	}
	if err := ps.plan.Validate(); err != nil {
		return schedule.Plan{}, err
	}
	return ps.plan, nil
}

const (
	version = "ringo schedule 1" // the first line

	maxKeyword = 16 // bytes in the name of a collective or an operation
	maxName    = 80 // bytes in a plan's name; more than Validate accepts, so that it reports the error
	maxDigits  = 9  // so that a number cannot overflow

	endOfLine = "" // as a separator
)

// parser is the state of ParsePlan.
type parser struct {
	rest []byte // unread input
	line int    // the number of the current line
	plan schedule.Plan
}

// next returns the next line without its newline.
func (ps *parser) next() ([]byte, error) {
	ps.line++
	line, rest, ended := bytes.Cut(ps.rest, []byte("\n"))
	if !ended {
		if len(line) == 0 {
			return nil, errors.New("unexpected end of input")
		}
		return nil, fmt.Errorf("the line %.40q has no newline", line)
	}
	ps.rest = rest
	return line, nil
}

// parse reads the whole text.
func (ps *parser) parse() error {
	line, err := ps.next()
	if err != nil {
		return err
	}
	if string(line) != version {
		return fmt.Errorf("%.40q is not %q", line, version)
	}
	if err := ps.parseHeader(); err != nil {
		return err
	}
	if bytes.HasPrefix(ps.rest, []byte("parts ")) {
		if err := ps.parseParts(); err != nil {
			return err
		}
	}

	for len(ps.rest) > 0 {
		line, err := ps.next()
		if err != nil {
			return err
		}
		if step, ok := bytes.CutPrefix(line, []byte("  ")); ok {
			err = ps.parseStepLine(step)
		} else {
			err = ps.parseRankLine(line)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// parseHeader reads the second line.
func (ps *parser) parseHeader() error {
	line, err := ps.next()
	if err != nil {
		return err
	}

	// A field that does not parse only sets f.bad or err, so that one check at the end covers all.
	f := fields{line: line}
	p := &ps.plan
	p.Collective, err = schedule.ParseCollective(f.upTo(" ", maxKeyword))
	p.Name = f.upTo(" ranks ", maxName)
	p.Ranks = f.number(" chunks ")
	if p.Collective.Rooted() {
		p.Chunks = f.number(" root ")
		p.Root = f.number(endOfLine)
	} else {
		p.Chunks = f.number(endOfLine)
	}

	if f.bad || err != nil {
		return fmt.Errorf(`%.80q is not "COLLECTIVE NAME ranks N chunks N [root N]"`, line)
	}
	return nil
}

// parseParts reads the line that lists the block of each extra chunk.
func (ps *parser) parseParts() error {
	line, err := ps.next()
	if err != nil {
		return err
	}

	p := &ps.plan
	var extra []int
	for _, word := range bytes.Split(line, []byte(" "))[1:] {
		f := fields{line: word}
		block := f.number(endOfLine)
		if f.bad || block >= p.Ranks || p.Ranks > schedule.MaxRanks {
			return fmt.Errorf("%.40q is not one of %d blocks", word, p.Ranks)
		}
		extra = append(extra, block)
	}
	p.Division = schedule.Divide(p.Ranks, extra)
	return nil
}

// parseRankLine reads the line before a rank's steps.
func (ps *parser) parseRankLine(line []byte) error {
	p := &ps.plan
	f := fields{line: line}
	f.expect("rank ")
	r := f.number(endOfLine)

	switch {
	case f.bad:
		return fmt.Errorf(`%.40q is neither "rank N" nor an indented step`, line)
	case r >= p.Ranks:
		return fmt.Errorf("rank %d is out of range for %d ranks", r, p.Ranks)
	case r != len(p.Steps):
		return fmt.Errorf("got rank %d, want rank %d", r, len(p.Steps))
	}
	p.Steps = append(p.Steps, []schedule.Step{})
	return nil
}

// parseStepLine reads the line of a step, without its indent.
func (ps *parser) parseStepLine(line []byte) error {
	p := &ps.plan
	rank := len(p.Steps) - 1
	if rank < 0 {
		return errors.New("step before the first rank")
	}

	s, err := parseStep(line)
	if err != nil {
		return err
	}
	p.Steps[rank] = append(p.Steps[rank], s)
	return nil
}

// parseStep reads a step.
func parseStep(line []byte) (schedule.Step, error) {
	f := fields{line: line}
	s := schedule.Step{Op: opNamed(f.upTo(" ", maxKeyword)), Peer: -1}

	afterRange := " from "
	switch s.Op {
	case 0: // an unknown name
		f.bad = true
	case schedule.Send:
		afterRange = " to "
	case schedule.Finish, schedule.Store:
		afterRange = endOfLine
	}

	s.Lo = f.number(":")
	s.Hi = f.number(afterRange)
	if afterRange != endOfLine {
		s.Peer = f.number(endOfLine)
	}

	if f.bad {
		return schedule.Step{}, fmt.Errorf("%.60q is not a step", line)
	}
	return s, nil
}

// opNamed returns the operation with the given name, or 0.
func opNamed(name string) schedule.Op {
	for o := schedule.Send; o <= schedule.Store; o++ {
		if o.String() == name {
			return o
		}
	}
	return 0
}

// fields scans a line from left to right. After the first mismatch, bad is set and all methods
// return zero values.
type fields struct {
	line []byte
	bad  bool
}

// expect skips w.
func (f *fields) expect(w string) {
	rest, ok := bytes.CutPrefix(f.line, []byte(w))
	f.line = rest
	if !ok {
		f.bad = true
	}
}

// upTo consumes the input through the next sep and returns the text before it, which may be at most
// limit bytes long.
func (f *fields) upTo(sep string, limit int) string {
	end := len(f.line)
	if sep != endOfLine {
		searched := f.line[:min(len(f.line), limit+len(sep))]
		end = bytes.Index(searched, []byte(sep))
	}
	if f.bad || end < 0 || end > limit {
		f.bad = true
		return ""
	}

	s := f.line[:end]
	f.line = f.line[end+len(sep):]
	return string(s)
}

// number consumes a decimal number without a sign or leading zeros, followed by sep.
func (f *fields) number(sep string) int {
	digits := f.upTo(sep, maxDigits)
	n, err := strconv.Atoi(digits)
	if err != nil || n < 0 || strconv.Itoa(n) != digits {
		f.bad = true
		return 0
	}
	return n
}
