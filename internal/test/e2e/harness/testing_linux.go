package harness

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// loggedLines is how much of each rank's output a failed test shows.
const loggedLines = 12

// NewTestJob is like NewJob, but kills the ranks when t finishes. If t has failed, it also logs the end of
// their output.
func NewTestJob(t testing.TB, name string, plan any, hosts ...*testhosts.Host) *Job {
	j := NewJob(name, plan, hosts...)
	t.Cleanup(func() {
		for _, r := range j.Ranks {
			if r == nil {
				continue
			}
			if t.Failed() {
				lines, _ := r.Lines()
				tail := lines[max(0, len(lines)-loggedLines):]
				t.Logf("%s:\n%s", r.Name, strings.Join(tail, "\n"))
			}
			r.Kill()
		}
	})
	return j
}

// RequireSuccess waits for the ranks to exit, and fails t with the output of one whose status is not 0.
func RequireSuccess(t testing.TB, ranks ...*Rank) {
	t.Helper()
	for _, r := range ranks {
		status, err := r.Wait(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if status != 0 {
			t.Fatalf("%s exited with status %d:\n%s", r.Name, status, r.Output())
		}
	}
}

// Reports returns the values that workers passed to Worker.Report, given their output.
func Reports[T any](t testing.TB, output string) []T {
	t.Helper()
	var values []T
	for _, e := range FindEvents(output, Reported) {
		var value T
		if err := json.Unmarshal(e.Value, &value); err != nil {
			t.Fatalf("decode report %s: %v", e.Value, err)
		}
		values = append(values, value)
	}
	return values
}
