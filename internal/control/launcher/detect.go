package launcher

import (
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

func (v intVar) isSet() bool { return v.name != "" }

func (v intVar) String() string { return v.name + "=" + RankAttr(v.value).Value.String() }

// rankVariable is the only variable that may be AutoRank.
const rankVariable = "RINGO_RANK"

// lookupInt parses the first of the named variables that is set.
func (e environment) lookupInt(names ...string) (intVar, error) {
	for _, name := range names {
		text := e.get(name)
		if text == "" {
			continue
		}
		return parseIntVar(name, text)
	}
	return intVar{}, nil
}

func parseIntVar(name, text string) (intVar, error) {
	value, err := strconv.Atoi(text)
	switch {
	case err == nil && value >= 0 && value <= maxRanks:
		return intVar{name: name, value: value}, nil
	case name != rankVariable:
		return intVar{}, fmt.Errorf("%s=%q: want a number from 0 to %d", name, text, maxRanks)
	case text != auto:
		return intVar{}, fmt.Errorf("%s=%q: want a number from 0 to %d, or auto", name, text, maxRanks)
	}
	return intVar{name: name, value: AutoRank}, nil
}

// detection is the rank assignment read from one launcher's variables.
type detection struct {
	launcher             string
	rank, worldSize      intVar
	localRank, localSize intVar // both zero if unknown
	localVars            string // names of their variables, for error messages
	job                  jobFunc
	store                storeFunc
}

// readVars returns the values of l's rank and size variables, without relating them to each other.
func (l launcher) readVars(e environment) (detection, error) {
	d := detection{
		launcher:  l.name,
		localVars: strings.Join(slices.Concat(l.localRank, l.localSize), " and "),
		job:       l.job,
		store:     l.store,
	}

	vars := []struct {
		to    *intVar
		names []string
	}{
		{&d.rank, l.rank},
		{&d.worldSize, l.worldSize},
		{&d.localRank, l.localRank},
		{&d.localSize, l.localSize},
	}
	for _, v := range vars {
		parsed, err := e.lookupInt(v.names...)
		if err != nil {
			return detection{}, err
		}
		*v.to = parsed
	}
	return d, nil
}

// read returns the launcher's rank assignment, or nil if it did not start this process.
func (l launcher) read(e environment) (*detection, error) {
	if l.absent != nil && l.absent(e) {
		return nil, nil
	}

	// Without a rank, the other variables are not parsed here. alone.go decides whether they describe a job.
	rank, err := e.lookupInt(l.rank...)
	if err != nil || !rank.isSet() {
		return nil, err
	}

	d, err := l.readVars(e)
	if err != nil {
		return nil, err
	}
	if !d.worldSize.isSet() {
		return nil, fmt.Errorf("%v is set but %s is not; set it to the number of ranks, or unset both", d.rank, l.worldSize[0])
	}

	if l.countLocal != nil && !d.localSize.isSet() {
		d.localSize = l.countLocal(e)
	}
	if !d.localRank.isSet() || !d.localSize.isSet() {
		d.localRank = intVar{}
		d.localSize = intVar{}
	}
	return &d, d.check()
}

// check validates the ranks against the sizes.
func (d *detection) check() error {
	if d.rank.value >= d.worldSize.value {
		return fmt.Errorf("%v with %v: the rank must be less than the world size", d.rank, d.worldSize)
	}
	if d.worldSize.value == 0 { // only AutoRank is less than that
		return fmt.Errorf("%v with %v: want a world size of at least 1", d.rank, d.worldSize)
	}
	localInRange := d.localRank.value < d.localSize.value && d.localSize.value <= d.worldSize.value
	if d.localSize.isSet() && !localInRange {
		return fmt.Errorf("%v with %v and %v: want local rank < local size <= world size", d.localRank, d.localSize, d.worldSize)
	}
	return nil
}

// agrees reports whether d and other have the same rank and world size.
func (d *detection) agrees(other detection) bool {
	return d.rank.value == other.rank.value && d.worldSize.value == other.worldSize.value
}

// singleHost reports whether all ranks are known to run on this host.
func (d *detection) singleHost() bool { return d.localSize.value == d.worldSize.value }

// detect returns the effective rank assignment, or nil if there is none, and the launchers that
// agree with it, innermost first.
func (e environment) detect() (*detection, []detection, error) {
	explicit, err := e.explicitRank()
	if err != nil {
		return nil, nil, err
	}
	if !explicit.rank.isSet() || !explicit.worldSize.isSet() {
		return e.detectLauncher(explicit)
	}

	// RINGO_RANK and RINGO_WORLD_SIZE together override all launchers, even one whose variables are invalid. A
	// launcher that has the same rank and world size can still supply the job ID, the store address and the
	// local rank.
	return &explicit, e.agreeingWith(explicit.rank.value, explicit.worldSize.value), explicit.check()
}

// agreeingWith returns the launchers that give this process the same rank and world size, innermost first. It
// returns none if the variables of any launcher are invalid.
func (e environment) agreeingWith(rank, worldSize int) []detection {
	detections, _ := e.detections()
	differs := func(d detection) bool { return d.rank.value != rank || d.worldSize.value != worldSize }
	return slices.DeleteFunc(detections, differs)
}

// detectLauncher is detect for an explicit assignment that lacks the rank or the world size.
func (e environment) detectLauncher(explicit detection) (*detection, []detection, error) {
	detections, err := e.detections()
	if err != nil {
		return nil, nil, err
	}
	if len(detections) == 0 {
		return nil, nil, checkIncomplete(explicit)
	}

	innermost := detections[0]
	for _, outer := range detections[1:] {
		if !innermost.agrees(outer) {
			return nil, nil, conflictError(innermost, outer)
		}
	}
	if err := checkConflict(explicit, innermost); err != nil {
		return nil, nil, err
	}

	if explicit.localSize.isSet() {
		innermost.localRank = explicit.localRank
		innermost.localSize = explicit.localSize
	}
	return &innermost, detections, innermost.check()
}

// explicitVars lists the variables with which a user assigns the ranks.
var explicitVars = launcher{
	name:      "ringo",
	rank:      []string{rankVariable},
	worldSize: []string{"RINGO_WORLD_SIZE"},
	localRank: []string{"RINGO_LOCAL_RANK"},
	localSize: []string{"RINGO_LOCAL_WORLD_SIZE"},
}

// explicitRank reads the rank assignment from the RINGO_* variables. It may be incomplete.
func (e environment) explicitRank() (detection, error) {
	explicit, err := explicitVars.readVars(e)
	if err != nil {
		return detection{}, err
	}
	if explicit.localRank.isSet() != explicit.localSize.isSet() {
		return detection{}, errors.New("only one of RINGO_LOCAL_RANK and RINGO_LOCAL_WORLD_SIZE is set; set both or neither")
	}
	return explicit, nil
}

// checkIncomplete returns an error for a lone RINGO_RANK or RINGO_WORLD_SIZE.
func checkIncomplete(explicit detection) error {
	switch {
	case explicit.rank.isSet():
		return fmt.Errorf("%v is set but RINGO_WORLD_SIZE is not; set both or neither", explicit.rank)
	case explicit.worldSize.isSet():
		return fmt.Errorf("%v is set but no launcher provides a rank; set RINGO_RANK to this process's rank, "+
			"or set RINGO_RANK=auto to get one when it joins", explicit.worldSize)
	}
	return nil
}

// checkConflict returns an error if a lone RINGO_RANK or RINGO_WORLD_SIZE contradicts d.
func checkConflict(explicit, d detection) error {
	const fix = "unset the former, or set both RINGO_RANK and RINGO_WORLD_SIZE to override the launcher"
	switch {
	case explicit.rank.isSet() && explicit.rank.value != d.rank.value:
		return fmt.Errorf("%v and %v (%s) disagree: %s", explicit.rank, d.rank, d.launcher, fix)
	case explicit.worldSize.isSet() && explicit.worldSize.value != d.worldSize.value:
		return fmt.Errorf("%v and %v (%s) disagree: %s", explicit.worldSize, d.worldSize, d.launcher, fix)
	}
	return nil
}

// conflictError returns the error for two launchers that disagree.
func conflictError(a, b detection) error {
	return fmt.Errorf("%v of %v (%s) and %v of %v (%s) disagree: "+
		"unset one launcher's variables, or set RINGO_RANK and RINGO_WORLD_SIZE to override both",
		a.rank, a.worldSize, a.launcher, b.rank, b.worldSize, b.launcher)
}
