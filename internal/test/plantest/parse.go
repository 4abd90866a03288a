package plantest

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// ParsePlan parses the exact format written by [schedule.Plan.String], using memory proportional to the input.
// Syntax errors include the line number. The returned plan is well-formed but has not been verified by
// package verify.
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

const version = "ringo schedule 1"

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
	if line, err := ps.next(); err != nil {
		return err
	} else if string(line) != version {
		return fmt.Errorf("%.40q is not %q", line, version)
	}
	if err := ps.parseHeader(); err != nil {
		return err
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
	f := fields{line: line}
	p := &ps.plan
	p.Collective, err = schedule.ParseCollective(f.upTo(" ", 16))
	p.Name = f.upTo(" ranks ", 80)
	p.Ranks = f.number(" chunks ")
	if p.Collective.Rooted() {
		p.Chunks = f.number(" root ")
		p.Root = f.number("")
	} else {
		p.Chunks = f.number("")
	}
	if f.bad || err != nil {
		return fmt.Errorf(`%.80q is not "COLLECTIVE NAME ranks N chunks N [root N]"`, line)
	}
	return nil
}

// parseRankLine reads the line before a rank's steps.
func (ps *parser) parseRankLine(line []byte) error {
	p := &ps.plan
	f := fields{line: line}
	f.expect("rank ")
	r := f.number("")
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
	s := schedule.Step{Op: opNamed(f.upTo(" ", 16)), Peer: -1}
	end := " from "
	switch {
	case s.Op == 0:
		f.bad = true
	case s.Op == schedule.Send || s.Op == schedule.Put:
		end = " to "
	case s.Op == schedule.Finish || s.Op == schedule.Store || s.Op == schedule.Signal:
		end = ""
	}
	if s.Op == schedule.Signal || s.Op == schedule.Await {
		s.Lo = f.number(end)
		s.Hi = s.Lo + 1
	} else {
		s.Lo, s.Hi = f.number(":"), f.number(end)
	}
	if end != "" {
		s.Peer = f.number("")
	}
	if f.bad {
		return schedule.Step{}, fmt.Errorf("%.60q is not a step", line)
	}
	return s, nil
}

// opNamed returns the operation with the given name, or 0.
func opNamed(name string) schedule.Op {
	for o := schedule.Send; o <= schedule.Await; o++ {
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
	f.line, f.bad = rest, f.bad || !ok
}

// upTo consumes the input through the next sep and returns the text before it, which may be at most
// limit bytes long. An empty sep matches the end of the line.
func (f *fields) upTo(sep string, limit int) string {
	end := len(f.line)
	if sep != "" {
		end = bytes.Index(f.line[:min(len(f.line), limit+len(sep))], []byte(sep))
	}
	if f.bad || end < 0 || end > limit {
		f.bad = true
		return ""
	}
	s := f.line[:end]
	f.line = f.line[end+len(sep):]
	return string(s)
}

// number consumes a decimal number of at most 9 digits without leading zeros, followed by sep.
func (f *fields) number(sep string) int {
	digits := f.upTo(sep, 9)
	n := 0
	for _, d := range []byte(digits) {
		if d < '0' || d > '9' {
			f.bad = true
			return 0
		}
		n = 10*n + int(d-'0')
	}
	if digits == "" || digits[0] == '0' && len(digits) > 1 {
		f.bad = true
		return 0
	}
	return n
}
