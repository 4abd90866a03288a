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

// perRunVariables are the environment variables that change on every run.
var perRunVariables = []string{"MASTER_PORT", "SLURM_JOB_ID", "SLURM_STEP_ID"}

// envDiff formats the entries of env that are not in other, ignoring perRunVariables.
func envDiff(env, other []string) string {
	return listOf(env, func(entry string) string {
		name, _, _ := strings.Cut(entry, "=")
		if slices.Contains(other, entry) || slices.Contains(perRunVariables, name) {
			return ""
		}
		return entry
	})
}

// listOf joins the distinct non-empty texts of items, or returns "none".
func listOf[T any](items []T, textOf func(T) string) string {
	list := distinct(items, textOf)
	if len(list) == 0 {
		return "none"
	}
	return strings.Join(list, ", ")
}

// differences compares the setup of the first run of each set.
func differences(old, new ResultSet) []Difference {
	before, after := old.Runs[0], new.Runs[0]
	list := []Difference{} // not nil, which JSON would encode as null
	for _, field := range setupFields {
		d := Difference{What: field.name, Old: field.get(before), New: field.get(after)}
		if d.Old != d.New {
			list = append(list, d)
		}
	}

	env := Difference{
		What: "environment",
		Old:  envDiff(before.Env, after.Env),
		New:  envDiff(after.Env, before.Env),
	}
	if env.Old != env.New {
		list = append(list, env)
	}
	return list
}
