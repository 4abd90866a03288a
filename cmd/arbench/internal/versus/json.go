package versus

import (
	"cmp"
	"encoding/json"
	"io"
	"maps"
	"slices"
	"strings"
)

// Cell is the JSON result for one configuration, rank count and size.
type Cell struct {
	Library string             `json:"library"`
	Config  string             `json:"config"`
	Ranks   int                `json:"ranks"`
	Size    int64              `json:"size"`
	Median  float64            `json:"median_us"` // over rounds
	Rounds  map[string]float64 `json:"rounds_us"` // by round
	// Best and Ratios are set only for Ringo. Best names the fastest peer configuration, and Ratios
	// holds its time divided by Ringo's in each round, sorted.
	Best   string    `json:"best_peer,omitempty"`
	Ratios []float64 `json:"ratios,omitempty"`
}

// WriteJSON writes all cells and the lists of missing libraries and failed commands.
func (r *Results) WriteJSON(w io.Writer) error {
	s := &r.samples
	out := struct {
		Measured string   `json:"measured"`
		Units    string   `json:"units"`
		Cells    []Cell   `json:"cells"`
		Missing  []string `json:"missing"`
		Failed   []string `json:"failed"`
	}{Measured: r.description, Units: "sizes in bytes, times in microseconds", Missing: r.missing, Failed: s.failed}
	cells := slices.SortedFunc(maps.Keys(s.medians), func(a, b cell) int {
		return cmp.Or(cmp.Compare(a.Ranks, b.Ranks), cmp.Compare(a.Bytes, b.Bytes), strings.Compare(a.name(), b.name()))
	})
	for _, c := range cells {
		out.Cells = append(out.Cells, s.cellOf(c))
	}
	e := json.NewEncoder(w)
	e.SetIndent("", " ")
	return e.Encode(out)
}

func (s *samples) cellOf(c cell) Cell {
	k := Cell{Library: c.Library, Config: c.Config, Ranks: c.Ranks, Size: c.Bytes, Median: s.overall(c), Rounds: s.medians[c]}
	if c.Library == Subject {
		best, ratios := s.bestPeer(Subject, c)
		k.Best, k.Ratios = best.name(), ratios
	}
	return k
}
