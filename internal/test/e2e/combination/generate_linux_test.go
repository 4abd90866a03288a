package combination

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A table lists dimensions.
type table []dimension

// A dimension is one way in which jobs differ.
type dimension struct {
	name        string
	affectsBits bool // the algorithm and the bits of a sum may depend on it
	values      []value
}

// A value is one alternative of a dimension.
type value struct {
	name  string
	set   func(*scenario) // may be nil
	needs *capability     // may be nil

	// These are lists in the form "dimension=value,...". The value is valid only together with all of
	// requires and none of excludes.
	requires, excludes string
}

// A choice is one value of one dimension, as indexes into a table.
type choice struct{ dimension, value int }

// A pair is two choices, in the order of their dimensions.
type pair [2]choice

func pairOf(a, b choice) pair {
	if a.dimension > b.dimension {
		return pair{b, a}
	}
	return pair{a, b}
}

// A combination holds the index of a value for each dimension, or unset.
type combination []int

const unset = -1

// pairs returns the pairs of a complete combination.
func (c combination) pairs() []pair {
	var pairs []pair
	for i := range c {
		for j := range i {
			pairs = append(pairs, pair{{j, c[j]}, {i, c[i]}})
		}
	}
	return pairs
}

// choices returns all values of all dimensions.
func (t table) choices() []choice {
	var all []choice
	for d := range t {
		for v := range t[d].values {
			all = append(all, choice{d, v})
		}
	}
	return all
}

func (t table) value(c choice) value { return t[c.dimension].values[c.value] }

func (t table) name(c choice) string { return t[c.dimension].name + "=" + t.value(c).name }

// parse converts a list in the form "dimension=value,...".
func (t table) parse(list string) ([]choice, error) {
	all := t.choices()
	var parsed []choice
	for _, name := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' }) {
		i := slices.IndexFunc(all, func(c choice) bool { return t.name(c) == name })
		if i < 0 {
			return nil, fmt.Errorf("the table of dimensions has no value %q", name)
		}
		parsed = append(parsed, all[i])
	}
	return parsed, nil
}

// format is the inverse of parse for a complete combination.
func (t table) format(c combination) string {
	var names []string
	for d, v := range c {
		names = append(names, t.name(choice{d, v}))
	}
	return strings.Join(names, ",")
}

// with returns a combination of the given choices, in which other dimensions have the value otherwise.
func (t table) with(otherwise int, choices ...choice) combination {
	c := slices.Repeat(combination{otherwise}, len(t))
	for _, chosen := range choices {
		c[chosen.dimension] = chosen.value
	}
	return c
}

// scenario applies the values of a complete combination.
func (t table) scenario(c combination) *scenario {
	s := &scenario{}
	for d, v := range c {
		if set := t[d].values[v].set; set != nil {
			set(s)
		}
	}
	return s
}

// A generator produces the valid combinations of a table.
type generator struct {
	table     table
	random    *rand.Rand
	conflicts map[pair]bool
	disabled  map[choice]bool
}

func newGenerator(t table, random *rand.Rand) (*generator, error) {
	g := &generator{table: t, random: random, conflicts: map[pair]bool{}, disabled: map[choice]bool{}}
	for _, c := range t.choices() {
		conflicting, err := t.parse(t.value(c).excludes)
		if err != nil {
			return nil, err
		}
		required, err := t.parse(t.value(c).requires)
		if err != nil {
			return nil, err
		}

		for _, r := range required {
			conflicting = append(conflicting, g.alternatives(r)...)
		}
		for _, other := range conflicting {
			g.conflicts[pairOf(c, other)] = true
		}
	}
	return g, nil
}

// alternatives returns the other values of the dimension of c.
func (g *generator) alternatives(c choice) []choice {
	return slices.DeleteFunc(g.table.choices(), func(other choice) bool { return other.dimension != c.dimension || other == c })
}

// disable keeps the given values out of all combinations.
func (g *generator) disable(choices ...choice) {
	for _, c := range choices {
		g.disabled[c] = true
	}
}

// allows reports whether candidate is valid together with the values that c has in other dimensions.
func (g *generator) allows(c combination, candidate choice) bool {
	for d, v := range c {
		if g.conflicts[pairOf(candidate, choice{d, v})] {
			return false
		}
	}
	return !g.disabled[candidate]
}

// valid reports whether the values that are set in c may occur together.
func (g *generator) valid(c combination) bool {
	for d, v := range c {
		if v != unset && !g.allows(c, choice{d, v}) {
			return false
		}
	}
	return true
}

// complete sets the unset dimensions of c, which must be valid, and reports whether that was possible. It
// prefers the values that cover the most pairs in wanted, and otherwise chooses at random.
func (g *generator) complete(c combination, wanted map[pair]bool) bool {
	next := g.nextDimension(c)
	if next == unset {
		return true
	}

	gain := func(candidate int) int {
		covered := 0
		for d, v := range c {
			if wanted[pairOf(choice{next, candidate}, choice{d, v})] {
				covered++
			}
		}
		return covered
	}
	candidates := g.random.Perm(len(g.table[next].values))
	slices.SortStableFunc(candidates, func(a, b int) int { return gain(b) - gain(a) })

	for _, candidate := range candidates {
		if !g.allows(c, choice{next, candidate}) {
			continue
		}
		c[next] = candidate
		if g.complete(c, wanted) {
			return true
		}
		c[next] = unset
	}
	return false
}

// nextDimension returns the unset dimension of c that complete sets next, or unset if there is none.
//
// One with at most one possible value comes first, or a dead end would be found again for all values of the dimensions
// in between. Then come the larger ones. They have the most pairs to cover, and their values would be rare if the
// dimensions that they restrict were already set.
func (g *generator) nextDimension(c combination) int {
	next := unset
	for d, v := range c {
		if v != unset {
			continue
		}

		possible := 0
		for candidate := range g.table[d].values {
			if g.allows(c, choice{d, candidate}) {
				possible++
			}
		}
		if possible <= 1 {
			return d
		}
		if next == unset || len(g.table[d].values) > len(g.table[next].values) {
			next = d
		}
	}
	return next
}

// allowedPairs returns the pairs of enabled values that do not conflict.
func (g *generator) allowedPairs() []pair {
	var pairs []pair
	all := g.table.choices()
	for _, a := range all {
		for _, b := range all {
			if a.dimension < b.dimension && g.valid(g.table.with(unset, a, b)) {
				pairs = append(pairs, pair{a, b})
			}
		}
	}
	return pairs
}

// pairwise returns combinations that contain every pair that some valid combination contains. Like AETG
// (Cohen et al., 1997), it starts each one from an uncovered pair and completes it greedily.
func (g *generator) pairwise() []combination {
	pairs := g.allowedPairs()
	g.random.Shuffle(len(pairs), func(i, j int) { pairs[i], pairs[j] = pairs[j], pairs[i] })
	uncovered := map[pair]bool{}
	for _, p := range pairs {
		uncovered[p] = true
	}

	var all []combination
	for _, p := range pairs {
		c := g.table.with(unset, p[:]...)
		if !uncovered[p] || !g.complete(c, uncovered) {
			continue
		}
		all = append(all, c)
		for _, covered := range c.pairs() {
			delete(uncovered, covered)
		}
	}
	return all
}

// sample returns n random combinations, or none if there is no valid one.
func (g *generator) sample(n int) []combination {
	var all []combination
	for range n {
		c := g.table.with(unset)
		if !g.complete(c, nil) {
			return nil
		}
		all = append(all, c)
	}
	return all
}

// TestPairwiseCoversAllPairs also fails if the constraints rule out a pair without saying so.
func TestPairwiseCoversAllPairs(t *testing.T) {
	testenv.Long(t)
	g, err := newGenerator(dimensions, testenv.Rand(t))
	require.NoError(t, err)

	covered := map[pair]bool{}
	for _, c := range g.pairwise() {
		for _, p := range c.pairs() {
			covered[p] = true
		}
	}

	for _, a := range dimensions.choices() {
		for _, b := range dimensions.choices() {
			if a.dimension < b.dimension {
				p := pair{a, b}
				assert.Equal(t, !g.conflicts[p], covered[p], "%s with %s", dimensions.name(a), dimensions.name(b))
			}
		}
	}
}

func TestConstraints(t *testing.T) {
	small := table{
		{name: "a", values: []value{{name: "0"}, {name: "1", requires: "b=1"}}},
		{name: "b", values: []value{{name: "0"}, {name: "1"}, {name: "2", excludes: "c=0"}}},
		{name: "c", values: []value{{name: "0"}, {name: "1"}}},
	}
	g, err := newGenerator(small, testenv.Rand(t))
	require.NoError(t, err)
	g.disable(choice{dimension: 2, value: 1})

	var got []string
	for _, c := range g.pairwise() {
		got = append(got, small.format(c))
	}
	assert.ElementsMatch(t, []string{"a=0,b=0,c=0", "a=0,b=1,c=0", "a=1,b=1,c=0"}, got)
	for _, c := range g.sample(20) {
		assert.Contains(t, got, small.format(c))
	}
}
