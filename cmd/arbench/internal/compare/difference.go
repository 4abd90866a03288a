package compare

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
)

// Difference is a setup field that differs between the result sets. It does not prevent a
// comparison but may explain a change.
type Difference struct {
	What string `json:"what"`
	Old  string `json:"old"`
	New  string `json:"new"`
}

// setupFields lists the fields checked for differences.
var setupFields = []struct {
	name string
	get  func(*bench.Report) string
}{
	{"program", func(r *bench.Report) string { return r.Config.Program }},
	{"library", func(r *bench.Report) string { return "ringo " + r.Config.Library }},
	{"toolchain", func(r *bench.Report) string { return r.Config.Go }},
	{"hosts", func(r *bench.Report) string {
		return listOf(r.Config.Devices, func(d bench.Device) string { return d.Host })
	}},
	{"devices", func(r *bench.Report) string {
		return listOf(r.Config.Devices, func(d bench.Device) string { return d.Info })
	}},
	{"transport", func(r *bench.Report) string { return r.Config.Transport }},
	{"algorithms", func(r *bench.Report) string {
		return listOf(r.Results, func(x bench.Result) string { return x.Algorithm })
	}},
	{"pipeline", func(r *bench.Report) string {
		setup := r.Config
		return fmt.Sprintf("sub-chunk %s, depth %d, connections %d", bench.FormatSize(setup.SubChunk), setup.Depth, setup.Conns)
	}},
}

// envDiff formats the entries of env that are not in other, ignoring variables that change on every
// run.
func envDiff(env, other []string) string {
	return listOf(env, func(variable string) string {
		name, _, _ := strings.Cut(variable, "=")
		if slices.Contains(other, variable) || slices.Contains([]string{"MASTER_PORT", "SLURM_JOB_ID", "SLURM_STEP_ID"}, name) {
			return ""
		}
		return variable
	})
}

// listOf joins the distinct non-empty texts of items, or returns "none".
func listOf[T any](items []T, text func(T) string) string {
	var list []string
	seen := map[string]bool{"": true}
	for _, x := range items {
		if t := text(x); !seen[t] {
			seen[t] = true
			list = append(list, t)
		}
	}
	if len(list) == 0 {
		return "none"
	}
	return strings.Join(list, ", ")
}

// differences compares the setup of the first run of each set.
func differences(old, new ResultSet) []Difference {
	list := []Difference{}
	for _, c := range setupFields {
		if oldValue, newValue := c.get(old.Runs[0]), c.get(new.Runs[0]); oldValue != newValue {
			list = append(list, Difference{c.name, oldValue, newValue})
		}
	}
	before, after := old.Runs[0].Env, new.Runs[0].Env
	if oldValue, newValue := envDiff(before, after), envDiff(after, before); oldValue != newValue {
		list = append(list, Difference{"environment", oldValue, newValue})
	}
	return list
}
