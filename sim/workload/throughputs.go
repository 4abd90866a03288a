package workload

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

// modelThroughputs holds steps per second on one GPU type, by a key such as
// "('LM (batch size 5)', 1)". The throughputs of colocated jobs are not used.
type modelThroughputs map[string]struct {
	Isolated float64 `json:"null"`
}

// throughputTable holds the throughputs by GPU type.
type throughputTable map[string]modelThroughputs

func readThroughputs(r io.Reader) (throughputTable, error) {
	content, err := readText(r)
	if err != nil {
		return nil, err
	}
	var table throughputTable
	if err := json.Unmarshal(content, &table); err != nil {
		return nil, err
	}

	// Entries such as "v100_unconsolidated" are placements, not GPU types.
	maps.DeleteFunc(table, func(name string, _ modelThroughputs) bool {
		return strings.HasSuffix(name, "_unconsolidated")
	})
	return table, nil
}

// apply sets j's speeds and, if it has none, its duration. It reports whether the table has a usable
// throughput for j.
func (table throughputTable) apply(j *sim.Job) bool {
	key := fmt.Sprintf("('%s', %d)", j.Model, j.GPUs)
	fastest := 0.0 // steps per second
	for _, models := range table {
		fastest = max(fastest, models[key].Isolated)
	}
	if fastest == 0 {
		return false
	}
	seconds := float64(j.Steps) / fastest
	if seconds > maxSeconds {
		return false
	}

	j.Speeds = map[string]float64{"": 1} // nodes without a type
	for gpuType, models := range table {
		j.Speeds[gpuType] = max(0, models[key].Isolated/fastest)
	}
	if j.Duration == 0 {
		j.Duration = sim.Time(seconds * 1e9)
	}
	return true
}

// ApplyThroughputs reads an optionally gzipped table in the format of Gavel's
// simulation_throughputs.json, which must include c's GPU types. For each job whose model and size
// the table lists, it sets [sim.Job.Speeds] relative to the fastest type and derives a missing
// duration from the job's steps. Nodes without a type count as the fastest.
func (t *Trace) ApplyThroughputs(r io.Reader, c *sim.Cluster) error {
	table, err := readThroughputs(r)
	if err != nil {
		return err
	}
	for _, n := range c.Nodes {
		if n.Type != "" && table[n.Type] == nil {
			available := slices.Sorted(maps.Keys(table))
			return fmt.Errorf("node %s has GPU type %q; available: %s", n.Name, n.Type, strings.Join(available, ", "))
		}
	}

	for _, a := range t.Jobs {
		if listed := table.apply(a.Job); !listed {
			t.noteAdjusted("the throughput table lacks the job's model and size, so it runs at its node's speed", a.Line)
		}
	}
	return nil
}
