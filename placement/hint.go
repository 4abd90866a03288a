package placement

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// Hint is what a scheduler should know about a gang. Its JSON form is also what annotations and RINGO_HINT carry.
type Hint struct {
	Version int    `json:"version"`
	Name    string `json:"name"`
	// Ranks start together or not at all; the job can do with Min.
	Ranks int `json:"ranks"`
	Min   int `json:"min"`
	// Bytes is what each step all-reduces.
	Bytes float64 `json:"bytes"`
	// Levels are all levels of the topology, from the node outwards: the first that fits is the best.
	Levels []Preference `json:"levels"`
	// Segment is how many ranks that follow one another must share a domain of the level SegmentIn; 0: none.
	Segment   int    `json:"segment,omitempty"`
	SegmentIn string `json:"segment_in,omitempty"`
	// Nodes is where the ranks run best now: the node of each, if there is room.
	Nodes []string `json:"nodes,omitempty"`
	// Reasons says it in sentences.
	Reasons []string `json:"reasons,omitempty"`
}

// Preference is what it means to have all ranks in one domain of a level.
type Preference struct {
	Level
	// Capacity is how many ranks the largest domain holds when it is empty. The job fits if that is enough.
	Capacity int `json:"room"`
	// Required says that the ranks must not leave a domain of this level. Inner levels are preferred; outer ones are not
	// allowed.
	Required bool `json:"required,omitempty"`
	// AllReduceS is the predicted time of one AllReduce in seconds, and Slowdown how many times as long a step takes as at
	// the best level that fits.
	AllReduceS float64 `json:"allreduce_s"`
	Slowdown   float64 `json:"slowdown"`
	// WaitS is how many seconds waiting for a domain of this level pays, rather than starting in the next that is slower.
	WaitS float64 `json:"wait_s,omitempty"`
}

// Advise makes the Hint for a job. free is as for [Best]. A job for which the cluster is too small even when it is empty is
// an error; one for which there is no room now only lacks Hint.Nodes.
func Advise(t *Topology, free []int, j *Job) (*Hint, error) {
	empty, err := newSearch(t, nil, j)
	if err != nil {
		return nil, err
	}
	h := &Hint{Version: Version, Name: j.Name, Ranks: j.Ranks, Min: j.minRanks(), Bytes: j.Bytes, Segment: j.Segment, SegmentIn: j.SegmentIn}
	fastest := 0.0 // step at the best level that fits
	for i, l := range t.levels {
		w := Preference{Level: l, Required: l.Name == j.Require, AllReduceS: t.idealAllReduce(i, j.Ranks, j.Bytes)}
		for _, capacity := range empty.capacity[i] {
			w.Capacity = max(w.Capacity, capacity)
		}
		step := j.StepTime(w.AllReduceS)
		if fastest == 0 && w.Capacity >= j.Ranks {
			fastest = step
		}
		w.Slowdown = 1
		if fastest > 0 {
			w.Slowdown = step / fastest
		}
		h.Levels = append(h.Levels, w)
	}
	if last := h.Levels[empty.outermost]; last.Capacity < h.Min {
		return nil, fmt.Errorf("%w, even when the cluster is empty", &CapacityError{Ranks: h.Min, Capacity: last.Capacity, Level: last.Name})
	}
	for i := range empty.outermost {
		h.Levels[i].WaitS = j.RemainingS * (h.Levels[i+1].Slowdown - h.Levels[i].Slowdown)
	}
	p, err := Best(t, free, j)
	switch full := (*CapacityError)(nil); {
	case errors.As(err, &full):
		h.Reasons = append(h.Reasons, fmt.Sprintf("There is no room now: one %s has %d free slots at most, and %d ranks need them.", full.Level, full.Capacity, full.Ranks))
	case err != nil:
		return nil, err
	}
	for _, n := range p {
		h.Nodes = append(h.Nodes, t.nodes[n].Name)
	}
	h.Reasons = append(h.Reasons, h.explain(j)...)
	for i := range h.Levels { // more digits than the model is worth make annotations long
		w := &h.Levels[i]
		w.AllReduceS, w.Slowdown, w.WaitS = round4(w.AllReduceS), round4(w.Slowdown), round4(w.WaitS)
	}
	return h, nil
}

// round4 rounds to four of them.
func round4(x float64) float64 {
	rounded, _ := strconv.ParseFloat(strconv.FormatFloat(x, 'g', 4, 64), 64) // reads what it has written
	return rounded
}

// FeasibleLevels are the levels at which all ranks may share a domain and one is large enough, from the best. If only a part of an
// elastic job fits anywhere, it is the outermost level that is allowed.
func (h *Hint) FeasibleLevels() (feasible []Preference) {
	last := h.Levels[0]
	for _, last = range h.Levels {
		if last.Capacity >= h.Ranks {
			feasible = append(feasible, last)
		}
		if last.Required {
			break
		}
	}
	if feasible == nil {
		feasible = []Preference{last}
	}
	return feasible
}

// explain says what each level that fits is worth.
func (h *Hint) explain(j *Job) (reasons []string) {
	assumed := false
	levels := h.FeasibleLevels()
	for i, w := range levels {
		text := fmt.Sprintf("In one %s, an AllReduce of %s among %d ranks takes %s", w.Name, formatBytes(h.Bytes), h.Ranks, formatSeconds(w.AllReduceS))
		if i > 0 {
			text += fmt.Sprintf(", and a step %.2f times as long as in one %s", w.Slowdown, levels[0].Name)
		}
		if w.WaitS >= 1 && i < len(levels)-1 {
			text += fmt.Sprintf("; waiting for that pays for up to %s", formatSeconds(w.WaitS))
		}
		reasons = append(reasons, text+".")
		assumed = assumed || w.Assumed
	}
	if assumed {
		reasons = append(reasons, "Some of these costs are assumed. arbench tune measures them, and --profile takes them from there.")
	}
	if j.RemainingS == 0 && len(levels) > 1 {
		reasons = append(reasons, "The job does not say how long it runs (remaining_s), so there is no telling how long to wait for the best place.")
	}
	return reasons
}

// ParseHint reads a Hint's JSON form.
func ParseHint(b []byte) (*Hint, error) {
	h := &Hint{}
	if err := json.Unmarshal(b, h); err != nil {
		return nil, fmt.Errorf("placement: no hint: %w", err)
	}
	switch {
	case h.Version != Version:
		return nil, fmt.Errorf("placement: the hint has version %d; this program reads version %d", h.Version, Version)
	case h.Ranks < 1 || h.Min < 0 || h.Min > h.Ranks || len(h.Levels) < 2 || len(h.Levels) > 16:
		return nil, fmt.Errorf("placement: the hint has %d ranks, does with %d, and has %d levels; want at least 1 rank, and 2 to 16 levels", h.Ranks, h.Min, len(h.Levels))
	}
	if err := (&Topology{levels: h.levels()}).checkLevels(); err != nil {
		return nil, err
	}
	return h, nil
}

func (h *Hint) levels() (levels []Level) {
	for _, w := range h.Levels {
		levels = append(levels, w.Level)
	}
	return levels
}

// Topology is a cluster of these nodes with the hint's levels, for schedulers that score placements.
func (h *Hint) Topology(nodes []Node) (*Topology, error) { return NewTopology(h.levels(), nodes) }

// Compact is the JSON form without Nodes, Reasons and measured Times, for annotations and variables.
func (h *Hint) Compact() string {
	short := *h
	short.Nodes, short.Reasons, short.Levels = nil, nil, slices.Clone(h.Levels)
	for i := range short.Levels {
		short.Levels[i].Times = nil
	}
	b, _ := json.Marshal(short) // cannot fail: strings and finite numbers
	return string(b)
}

// formatSeconds writes seconds for people: to three digits, and not below seconds from a minute on.
func formatSeconds(seconds float64) string {
	d, unit := time.Duration(seconds*1e9), time.Duration(1)
	for d/unit >= 1000 {
		unit *= 10
	}
	if d >= time.Minute {
		unit = time.Second
	}
	return d.Round(unit).String()
}

// formatBytes writes bytes for people.
func formatBytes(bytes float64) string {
	for _, u := range []struct {
		name string
		size float64
	}{{"GB", 1e9}, {"MB", 1e6}, {"kB", 1e3}} {
		if bytes >= u.size {
			return fmt.Sprintf("%.4g %s", bytes/u.size, u.name)
		}
	}
	return fmt.Sprintf("%.4g bytes", bytes)
}
