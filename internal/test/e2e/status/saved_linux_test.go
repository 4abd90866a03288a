package status

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

var update = flag.Bool("update", false, "make TestGeneratedJobs save its records for TestSavedJobs")

// savedJobs is the number of jobs in testdata. It covers each shape with and without faults; see generate.
const savedJobs = 18

// A savedJob is a generated program and the flight records of one run.
type savedJob struct {
	Program *program
	Records []*observe.Record
}

// TestSavedJobs diagnoses jobs that TestGeneratedJobs has recorded. Unlike that test, it allows no miss.
func TestSavedJobs(t *testing.T) {
	for i := range savedJobs {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			saved := load(t, i)
			offsetClocks(saved.Records, testenv.Rand(t))
			report := diagnose.FromRecords(saved.Records)
			t.Logf("%v:\n%s", saved.Program, describe(report))

			accused := accusedRanks(report)
			if saved.Program.Fault == noFault {
				assert.Empty(t, accused)
				return
			}
			require.NotEmpty(t, accused)
			assert.Equal(t, saved.Program.Culprit, accused[0])
		})
	}
}

func savedPath(i int) string { return fmt.Sprintf("testdata/job%02d.json.gz", i) }

func load(t *testing.T, i int) savedJob {
	compressed, err := os.ReadFile(savedPath(i))
	require.NoError(t, err)
	text, err := gzip.NewReader(bytes.NewReader(compressed))
	require.NoError(t, err)

	var saved savedJob
	decoder := json.NewDecoder(text)
	decoder.DisallowUnknownFields()
	require.NoError(t, decoder.Decode(&saved), "the package comment tells how to record the jobs again")
	return saved
}

// save writes job number i to testdata.
func save(t *testing.T, i int, p *program, records []*observe.Record) {
	saved := savedJob{Program: p}
	for _, r := range records {
		saved.Records = append(saved.Records, shortened(*r))
	}

	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	require.NoError(t, json.NewEncoder(w).Encode(saved))
	require.NoError(t, w.Close())
	require.NoError(t, os.WriteFile(savedPath(i), compressed.Bytes(), 0o644))
}

// shortened returns r as a smaller flight recorder would have kept it, and without stacks. Its account still
// covers the whole run.
func shortened(r observe.Record) *observe.Record {
	const maxOperations, maxSpans = 24, 48

	if excess := len(r.Operations) - maxOperations; excess > 0 {
		for _, o := range r.Operations[:excess] {
			if !o.IsP2P() {
				r.Dropped = max(r.Dropped, o.Seq)
			}
		}
		r.Operations = r.Operations[excess:]
	}
	if excess := len(r.Spans) - maxSpans; excess > 0 {
		r.Spans = r.Spans[excess:]
		r.SpansDropped = true
	}
	r.Sample = nil
	return &r
}
