package inventory

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Constraint is a condition on the features of a Slurm node, as in sbatch --constraint. The zero value
// matches every node. See https://slurm.schedmd.com/sbatch.html#OPT_constraint.
type Constraint struct {
	terms []term
}

// term is a feature or a parenthesized constraint, with the operator that precedes it.
type term struct {
	or      bool
	feature string
	nested  Constraint // used if feature is empty
}

// constraintToken matches an operator, a parenthesis or a feature.
var constraintToken = regexp.MustCompile(`[&,|()]|[^&,|()\s]+`)

// ParseConstraint parses features that are joined by & or a comma (and) and by | (or), such as
// "ib&(a100|h100)". As in Slurm, the operators have equal precedence and apply from left to right.
//
// Brackets and counts, as in "[rack1|rack2]" and "gpu*2", restrict a set of nodes rather than each one.
// For those, the error wraps [errors.ErrUnsupported].
func ParseConstraint(text string) (Constraint, error) {
	const maxLength = 4096 // bounds the recursion
	if len(text) > maxLength {
		return Constraint{}, fmt.Errorf("constraint has %d characters, want at most %d", len(text), maxLength)
	}
	if strings.ContainsAny(text, "[]*") {
		return Constraint{}, fmt.Errorf("constraint %q has brackets or counts: %w", text, errors.ErrUnsupported)
	}

	p := constraintParser{tokens: constraintToken.FindAllString(text, -1)}
	if len(p.tokens) == 0 {
		return Constraint{}, nil
	}
	c, ok := p.constraint()
	if !ok || len(p.tokens) > 0 {
		return Constraint{}, fmt.Errorf("invalid constraint %q: want features and operators, as in ib&(a100|h100)", text)
	}
	return c, nil
}

// Matches reports whether a node with the given features satisfies c.
func (c Constraint) Matches(features []string) bool {
	result := true
	for _, t := range c.terms {
		holds := slices.Contains(features, t.feature)
		if t.feature == "" {
			holds = t.nested.Matches(features)
		}

		if t.or {
			result = result || holds
		} else {
			result = result && holds
		}
	}
	return result
}

// constraintParser holds the tokens that remain to be parsed.
type constraintParser struct {
	tokens []string
}

// accept consumes the next token if it is one of the given ones, and reports whether it did.
func (p *constraintParser) accept(tokens ...string) bool {
	if len(p.tokens) == 0 || !slices.Contains(tokens, p.tokens[0]) {
		return false
	}
	p.tokens = p.tokens[1:]
	return true
}

// constraint parses terms for as long as an operator follows.
func (p *constraintParser) constraint() (c Constraint, ok bool) {
	afterOr := false
	for {
		t, ok := p.term()
		if !ok {
			return c, false
		}
		t.or = afterOr
		c.terms = append(c.terms, t)

		afterOr = p.accept("|")
		if !afterOr && !p.accept("&", ",") {
			return c, true
		}
	}
}

func (p *constraintParser) term() (t term, ok bool) {
	if p.accept("(") {
		t.nested, ok = p.constraint()
		return t, ok && p.accept(")")
	}
	if len(p.tokens) == 0 || strings.ContainsAny(p.tokens[0], "&,|)") {
		return t, false
	}

	t.feature = p.tokens[0]
	p.tokens = p.tokens[1:]
	return t, true
}
