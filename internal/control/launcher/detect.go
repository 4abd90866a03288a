package launcher

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// environment holds the inputs of launcher detection. Tests substitute their own.
type environment struct {
	get     func(string) string
	machine machine
}

// maxRanks is the largest accepted rank or size.
const maxRanks = 1 << 20

// intVar is an integer environment variable. The zero value means that it is not set.
type intVar struct {
	name  string
	value int
}

func (v intVar) String() string { return v.name + "=" + strconv.Itoa(v.value) }

// lookupInt parses the first of the named variables that is set.
func (e environment) lookupInt(names ...string) (intVar, error) {
	for _, name := range names {
		text := e.get(name)
		if text == "" {
			continue
		}
		value, err := strconv.Atoi(text)
		if err != nil || value < 0 || value > maxRanks {
			return intVar{}, fmt.Errorf("%s=%s: want a number from 0 to %d", name, text, maxRanks)
		}
		return intVar{name: name, value: value}, nil
	}
	return intVar{}, nil
}

// detection is the rank assignment read from one launcher's variables.
type detection struct {
	launcher             string
	rank, worldSize      intVar
	localRank, localSize intVar // both zero if unknown
	localVars            string // names of their variables, for error messages
	job                  func(environment, detection) string
	store                func(environment, detection) (store string, err error)
}

// read returns the launcher's rank assignment, or nil if it did not start this process.
func (l launcher) read(e environment) (*detection, error) {
	if l.absent != nil && l.absent(e) {
		return nil, nil
	}
	c := detection{
		launcher: l.name, job: l.job, store: l.store,
		localVars: strings.Join(slices.Concat(l.localRank, l.localSize), " and "),
	}
	for _, v := range []struct {
		to    *intVar
		names []string
	}{{&c.rank, l.rank}, {&c.worldSize, l.worldSize}, {&c.localRank, l.localRank}, {&c.localSize, l.localSize}} {
		parsed, err := e.lookupInt(v.names...)
		if err != nil {
			return nil, err
		}
		*v.to = parsed
	}
	if c.rank.name == "" {
		return nil, nil
	}
	if c.worldSize.name == "" {
		return nil, fmt.Errorf("%v is set but %s is not; set both or neither", c.rank, l.worldSize[0])
	}
	if l.countLocal != nil && c.localSize.name == "" {
		c.localSize = l.countLocal(e)
	}
	if c.localRank.name == "" || c.localSize.name == "" {
		c.localRank, c.localSize = intVar{}, intVar{}
	}
	return &c, c.check()
}

// check validates the ranks against the sizes.
func (c *detection) check() error {
	if c.rank.value >= c.worldSize.value {
		return fmt.Errorf("%v with %v: the rank must be less than the world size", c.rank, c.worldSize)
	}
	if c.localSize.name != "" && (c.localRank.value >= c.localSize.value || c.localSize.value > c.worldSize.value) {
		return fmt.Errorf("%v with %v and %v: want local rank < local size <= world size", c.localRank, c.localSize, c.worldSize)
	}
	return nil
}

// agrees reports whether c and o have the same rank and world size.
func (c *detection) agrees(o detection) bool {
	return c.rank.value == o.rank.value && c.worldSize.value == o.worldSize.value
}

// detect returns the effective rank assignment, or nil if there is none, and the launchers that
// agree with it, innermost first.
func (e environment) detect() (*detection, []detection, error) {
	explicit, err := e.explicitRank()
	if err != nil {
		return nil, nil, err
	}
	detections, err := e.detections()
	if explicit.rank.name != "" && explicit.worldSize.name != "" {
		agreeing := slices.DeleteFunc(detections, func(c detection) bool { return !explicit.agrees(c) })
		return &explicit, agreeing, explicit.check()
	}
	if err != nil {
		return nil, nil, err
	}
	if len(detections) == 0 {
		return nil, nil, checkIncomplete(explicit)
	}
	first := detections[0]
	for _, c := range detections[1:] {
		if !first.agrees(c) {
			return nil, nil, conflictError(first, c)
		}
	}
	if explicit.localSize.name != "" {
		first.localRank, first.localSize = explicit.localRank, explicit.localSize
		detections[0] = first
	}
	return &first, detections, cmp.Or(checkConflict(explicit, first), first.check())
}

// explicitRank reads the rank assignment from the RINGO_* variables.
func (e environment) explicitRank() (explicit detection, err error) {
	explicit.launcher = "ringo"
	for _, v := range []struct {
		to   *intVar
		name string
	}{
		{&explicit.rank, "RINGO_RANK"},
		{&explicit.worldSize, "RINGO_WORLD_SIZE"},
		{&explicit.localRank, "RINGO_LOCAL_RANK"},
		{&explicit.localSize, "RINGO_LOCAL_WORLD_SIZE"},
	} {
		if *v.to, err = e.lookupInt(v.name); err != nil {
			return explicit, err
		}
	}
	if (explicit.localRank.name == "") != (explicit.localSize.name == "") {
		return explicit, errors.New("only one of RINGO_LOCAL_RANK and RINGO_LOCAL_WORLD_SIZE is set; set both or neither")
	}
	return explicit, nil
}

// checkIncomplete returns an error for a lone RINGO_RANK or RINGO_WORLD_SIZE.
func checkIncomplete(explicit detection) error {
	switch {
	case explicit.rank.name != "":
		return fmt.Errorf("%v is set but RINGO_WORLD_SIZE is not; set both or neither", explicit.rank)
	case explicit.worldSize.name != "":
		return fmt.Errorf("%v is set but no launcher provides a rank; set RINGO_RANK", explicit.worldSize)
	}
	return nil
}

// checkConflict returns an error if a lone RINGO_RANK or RINGO_WORLD_SIZE contradicts c.
func checkConflict(explicit, c detection) error {
	const fix = "unset the former, or set both RINGO_RANK and RINGO_WORLD_SIZE to override the launcher"
	switch {
	case explicit.rank.name != "" && explicit.rank.value != c.rank.value:
		return fmt.Errorf("%v and %v (%s) disagree: %s", explicit.rank, c.rank, c.launcher, fix)
	case explicit.worldSize.name != "" && explicit.worldSize.value != c.worldSize.value:
		return fmt.Errorf("%v and %v (%s) disagree: %s", explicit.worldSize, c.worldSize, c.launcher, fix)
	}
	return nil
}

// conflictError returns the error for two launchers that disagree.
func conflictError(a, b detection) error {
	return fmt.Errorf("%v of %v (%s) and %v of %v (%s) disagree: "+
		"unset one launcher's variables, or set RINGO_RANK and RINGO_WORLD_SIZE to override both",
		a.rank, a.worldSize, a.launcher, b.rank, b.worldSize, b.launcher)
}
