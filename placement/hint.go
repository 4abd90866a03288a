package placement

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
)

// Hint tells a scheduler how many ranks of a job must start together, and how close together they should be.
// The environment variable RINGO_HINT carries its JSON encoding.
type Hint struct {
	Version int    `json:"version"`
	Name    string `json:"name"`
	// Ranks is the number of ranks to start together. Min is the fewest the job can run with.
	Ranks int `json:"ranks"`
	Min   int `json:"min"`
	// Bytes is the result of [Job.BytesPerStep].
	Bytes float64 `json:"bytes"`
	// Levels has one entry per topology level, innermost (most preferred) first.
	Levels []Preference `json:"levels"`
	// NICs is the number of NICs of the largest node, or 0 for the default.
	NICs int `json:"nics,omitempty"`
	// The following fields are copied from the [Job].
	RanksPerPod     int    `json:"ranks_per_pod,omitempty"`
	MultiNodeNVLink bool   `json:"multi_node_nvlink,omitempty"`
	Segment         int    `json:"segment,omitempty"`
	SegmentIn       string `json:"segment_in,omitempty"`
	// Nodes names the best node for each rank. It is empty if the job does not currently fit, and is shorter
	// than Ranks if an elastic job is best run with fewer.
	Nodes []string `json:"nodes,omitempty"`
	// FitsIn names the innermost level at which the best placement of all ranks shares a domain. It is
	// empty if the free slots cannot hold all ranks.
	FitsIn string `json:"fits_in,omitempty"`
	// Reasons explains the hint in human-readable sentences. If Nodes is empty, the first says why.
	Reasons []string `json:"reasons,omitempty"`
}

// nodeLevel is the index of the innermost level in Hint.Levels.
const nodeLevel = 0

// maxHintLevels limits the length of Hint.Levels, including the node and the cluster.
const maxHintLevels = 16

// Preference describes the effect of placing all ranks in one domain of a level.
type Preference struct {
	Level
	// Capacity is the number of ranks that the largest domain holds when it is empty.
	Capacity int `json:"capacity"`
	// Domains is the fewest domains that hold all ranks when they are empty.
	Domains int `json:"domains,omitempty"`
	// Required marks the outermost level that the job may span.
	Required bool `json:"required,omitempty"`
	// AllReduceS is the predicted communication time per step; see [Cost]. Slowdown is the step time at this
	// level divided by that at the innermost level that can hold the job. Both are 0 if the prediction would
	// depend on a link cost that is only a default; see Level.Assumed.
	AllReduceS float64 `json:"allreduce_s,omitempty"`
	Slowdown   float64 `json:"slowdown,omitempty"`
	// WaitS is the time in seconds to wait for a domain of this level before accepting the next
	// outer level; see [Job.MaxWait]. It is 0 if it would depend on an assumed cost.
	WaitS float64 `json:"wait_s,omitempty"`
}

// Advise returns the hint for a job. free has the same meaning as in [Best]. If the job would not
// fit even in the empty cluster, the error wraps a [*CapacityError]. If it only exceeds the free
// slots, Advise succeeds and leaves Hint.Nodes empty.
func Advise(t *Topology, free []int, j *Job) (*Hint, error) {
	empty, err := newSearch(t, nil, j)
	if err != nil {
		return nil, err
	}
	if room := empty.capacityError(j); room.Capacity < room.Ranks {
		return nil, fmt.Errorf("%w, even when the cluster is empty", room)
	}

	h := &Hint{
		Version:         Version,
		Name:            j.Name,
		Ranks:           j.Ranks,
		Min:             j.minRanks(),
		Bytes:           j.BytesPerStep(),
		Levels:          t.preferences(j, empty),
		NICs:            t.nodes[t.largestNode()].NICs,
		RanksPerPod:     j.RanksPerPod,
		MultiNodeNVLink: j.MultiNodeNVLink,
		Segment:         j.Segment,
		SegmentIn:       j.SegmentIn,
	}

	if err := h.placeNow(t, free, j); err != nil {
		return nil, err
	}
	h.Reasons = append(h.Reasons, h.explain(j, t.assumed(empty.outermost, j))...)

	// Keep RINGO_HINT short. This comes last, so that the reasons are not rounded twice.
	for i := range h.Levels {
		pref := &h.Levels[i]
		pref.AllReduceS = round4(pref.AllReduceS)
		pref.Slowdown = round4(pref.Slowdown)
		pref.WaitS = round4(pref.WaitS)
	}
	return h, nil
}

// placeNow sets h.Nodes to the best placement on the free slots, and sets h.FitsIn. If j does not fit there,
// it adds an explanation to h.Reasons instead.
func (h *Hint) placeNow(t *Topology, free []int, j *Job) error {
	best, err := Best(t, free, j)
	if full, ok := errors.AsType[*CapacityError](err); ok {
		h.Reasons = append(h.Reasons, fmt.Sprintf("The job does not fit now: it needs %d slots in one %s, but at most %d are free.",
			full.Ranks, full.Level, full.Capacity))
		return nil
	}
	if err != nil {
		return err
	}

	for _, n := range best {
		h.Nodes = append(h.Nodes, t.nodes[n].Name)
	}
	h.FitsIn = t.fitsIn(free, j, best)
	return nil
}

// fitsIn returns Hint.FitsIn, given the result of [Best].
func (t *Topology) fitsIn(free []int, j *Job, best Placement) string {
	// An elastic job may be faster with fewer ranks, although there is room for all.
	if len(best) < j.Ranks {
		rigid := *j
		rigid.Min = 0
		best, _ = Best(t, free, &rigid) // nil if it does not fit
	}

	if best == nil {
		return ""
	}
	return t.levels[t.CommonLevel(best)].Name
}

// preferences predicts j's performance at each level. empty is its search in the empty cluster.
func (t *Topology) preferences(j *Job, empty *search) []Preference {
	var prefs []Preference
	fastest := 0.0 // step time at the innermost level that fits
	for i, l := range t.levels {
		pref := Preference{
			Level:      l,
			Capacity:   slices.Max(empty.capacity[i]),
			Domains:    fewestDomains(empty.capacity[i], j.Ranks),
			Required:   l.Name == j.Require,
			AllReduceS: t.spanningSeconds(i, j),
			Slowdown:   1,
		}

		step := j.StepTime(pref.AllReduceS)
		if fastest == 0 && pref.Capacity >= j.Ranks {
			fastest = step
		}
		if fastest > 0 {
			pref.Slowdown = step / fastest
		}
		prefs = append(prefs, pref)
	}

	// Suppose that spanning a block is worth a wait of 100 s to avoid, and spanning the cluster 300 s. The job
	// should then wait the difference, 200 s, for a block before it accepts the cluster.
	for i := 0; i < empty.outermost; i++ { // the job cannot go beyond the outermost level that it may span
		if !t.assumed(i+1, j) {
			waitHere := j.MaxWait(prefs[i].Slowdown - 1) // a slowdown of 1.2 is a waste of 0.2
			waitOuter := j.MaxWait(prefs[i+1].Slowdown - 1)
			prefs[i].WaitS = max(0, waitOuter-waitHere)
		}
	}

	// Default link costs are good enough to tell which placement is better, but a time computed from them would
	// be made up. Omit such times.
	for i := range prefs {
		if t.assumed(i, j) {
			prefs[i].AllReduceS = 0
			prefs[i].Slowdown = 0
		}
	}
	return prefs
}

// fewestDomains returns how many of the domains with the given capacities are needed for ranks. If
// they do not suffice, as for an elastic job, it counts all that have any capacity.
func fewestDomains(capacities []int, ranks int) (n int) {
	ascending := slices.Sorted(slices.Values(capacities))
	for _, capacity := range slices.Backward(ascending) {
		if ranks <= 0 || capacity == 0 {
			break
		}
		ranks -= capacity
		n++
	}
	return n
}

// assumed reports whether a prediction for j within a domain of level depends on an assumed cost.
func (t *Topology) assumed(level int, j *Job) bool {
	// Find the range of levels whose links the job uses. Traffic between nodes crosses the NICs, even
	// within an NVLink domain, unless the job uses NVLink.
	outermost := level
	if spansNodes := level > 0; spansNodes && !t.usesNVLink(j.MultiNodeNVLink) {
		outermost = max(level, t.nicLevel())
	}
	innermost := 0
	if oneRankPerNode := t.maxSlots[0] == 1; oneRankPerNode {
		innermost = 1 // there is no traffic within a node
	}

	return slices.ContainsFunc(t.levels[innermost:outermost+1], func(l Level) bool {
		used := !l.NVLink || j.MultiNodeNVLink
		return used && l.Assumed
	})
}

// round4 rounds x to four significant digits.
func round4(x float64) float64 {
	rounded, _ := strconv.ParseFloat(strconv.FormatFloat(x, 'g', 4, 64), 64) // cannot fail
	return rounded
}

// FeasibleLevels returns the allowed levels that have a domain large enough for all ranks,
// innermost first. If there is no such level, which can happen for an elastic job, it returns the
// outermost allowed level.
func (h *Hint) FeasibleLevels() (feasible []Preference) {
	allowed := h.Levels
	if i := slices.IndexFunc(h.Levels, func(pref Preference) bool { return pref.Required }); i >= 0 {
		allowed = h.Levels[:i+1]
	}
	for _, pref := range allowed {
		if pref.Capacity >= h.Ranks {
			feasible = append(feasible, pref)
		}
	}

	if feasible == nil {
		outermost := allowed[len(allowed)-1]
		return []Preference{outermost}
	}
	return feasible
}

// explain returns sentences that describe the predicted performance at each feasible level. The caller sets
// assumed if some level has no prediction because one of its link costs is only a default.
func (h *Hint) explain(j *Job, assumed bool) (reasons []string) {
	levels := h.FeasibleLevels()
	preferred := slices.IndexFunc(h.Levels, func(pref Preference) bool { return pref.Name == levels[0].Name })
	if below := preferred - 1; below > nodeLevel { // that a job needs several nodes goes without saying
		split := h.Levels[below]
		reasons = append(reasons, fmt.Sprintf("The job is larger than any %s and needs at least %d of them.", split.Name, split.Domains))
	}

	for i, pref := range levels {
		if pref.Slowdown == 0 { // not predicted
			continue
		}
		text := fmt.Sprintf("In one %s, %s", pref.Name, h.describeCommunication(j, pref.AllReduceS))
		if i > 0 {
			text += fmt.Sprintf(", and a step takes %.2f times as long as in one %s", pref.Slowdown, levels[0].Name)
		}
		if pref.WaitS >= 1 && i < len(levels)-1 {
			text += fmt.Sprintf("; this placement is worth waiting up to %s", formatSeconds(pref.WaitS))
		}
		reasons = append(reasons, text+".")
	}

	if j.RemainingS == 0 && len(levels) > 1 && !assumed {
		reasons = append(reasons, "Set the job's remaining_s to compute how long to wait for the best placement.")
	}
	return reasons
}

// describeCommunication returns a clause that says that j communicates for the given time in each step.
func (h *Hint) describeCommunication(j *Job, seconds float64) string {
	if len(j.Groups) > 0 {
		return fmt.Sprintf("communication adds %s to a step of %d ranks", formatSeconds(seconds), h.Ranks)
	}
	return fmt.Sprintf("an AllReduce of %s among %d ranks takes %s", formatBytes(h.Bytes), h.Ranks, formatSeconds(seconds))
}

// ParseHint decodes and validates a JSON-encoded Hint. It rejects a version above [Version].
func ParseHint(b []byte) (*Hint, error) {
	b = input.TrimMark(b)
	if err := fileversion.CheckJSON("placement: hint", b, Version); err != nil {
		return nil, err
	}

	var stored struct {
		Hint
		Levels []storedPreference `json:"levels"`
	}
	if err := input.UnmarshalJSON(b, &stored); err != nil {
		return nil, fmt.Errorf("placement: parse hint: %w", err)
	}
	h := &stored.Hint
	h.Version = Version
	h.Levels = currentPreferences(stored.Levels)

	validRanks := h.Ranks >= 1 && h.Min >= 0 && h.Min <= h.Ranks
	validLevels := len(h.Levels) >= 2 && len(h.Levels) <= maxHintLevels
	if !validRanks || !validLevels {
		return nil, fmt.Errorf("placement: hint has ranks %d, min %d and %d levels; "+
			"want ranks >= 1, 0 <= min <= ranks and 2 to %d levels", h.Ranks, h.Min, len(h.Levels), maxHintLevels)
	}

	// The other fields come from a job and a topology, and must pass the same checks.
	job := Job{Ranks: h.Ranks, Bytes: h.Bytes, RanksPerPod: h.RanksPerPod}
	if err := job.Validate(); err != nil {
		return nil, err
	}
	topology := &Topology{levels: h.levels()}
	if err := topology.checkLevels(); err != nil {
		return nil, err
	}
	return h, nil
}

func (h *Hint) levels() (levels []Level) {
	for _, pref := range h.Levels {
		levels = append(levels, pref.Level)
	}
	return levels
}

// Compact returns the JSON encoding of h without Nodes, FitsIn, Reasons and measured Times, for use as
// the value of RINGO_HINT.
func (h *Hint) Compact() string {
	short := *h
	short.Nodes = nil
	short.FitsIn = ""
	short.Reasons = nil
	short.Levels = slices.Clone(h.Levels)
	for i := range short.Levels {
		short.Levels[i].Times = nil
	}

	b, _ := json.Marshal(short) // cannot fail: all values are strings or finite numbers
	return string(b)
}

// formatSeconds formats a duration with three significant digits, or in whole seconds if it is a
// minute or longer.
func formatSeconds(seconds float64) string {
	d := time.Duration(seconds * 1e9)
	unit := time.Nanosecond
	for d/unit >= 1000 {
		unit *= 10
	}
	if d >= time.Minute {
		unit = time.Second
	}
	return d.Round(unit).String()
}

// formatBytes formats an estimated size. Unlike bytesize.Format, it rounds and uses decimal units,
// as link rates do.
func formatBytes(bytes float64) string {
	switch {
	case bytes >= 1e9:
		return fmt.Sprintf("%.4g GB", bytes/1e9)
	case bytes >= 1e6:
		return fmt.Sprintf("%.4g MB", bytes/1e6)
	case bytes >= 1e3:
		return fmt.Sprintf("%.4g kB", bytes/1e3)
	}
	return fmt.Sprintf("%.4g bytes", bytes)
}
