package diagnose_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// A lifetime is the host of a process, the second in which it started, and that of its record.
type lifetime struct {
	host       string
	start, end time.Duration
}

// savedGroup returns the records of a group with a rank for each lifetime.
func savedGroup(job, id string, lifetimes ...lifetime) (records []*observe.Record) {
	for rank, l := range lifetimes {
		records = append(records, &observe.Record{
			Group:  observe.Group{ID: id, Job: job, Name: id, Rank: rank, LaunchRank: rank, Size: len(lifetimes), Host: l.host},
			Time:   observe.Time(l.end * time.Second),
			Uptime: (l.end - l.start) * time.Second,
		})
	}
	return records
}

func TestOnlyLatestRunIsDiagnosed(t *testing.T) {
	// The clock of host b is ahead by more than a run takes.
	failed := savedGroup("job", "failed", lifetime{"a", 10, 20}, lifetime{"b", 1010, 1020})
	failed[0].Abort = &observe.Abort{Rank: 1, Error: "killed"}

	for name, test := range map[string]struct {
		later []*observe.Record
		want  []string
	}{
		"other job at the same time": {savedGroup("other", "new", lifetime{"a", 10, 21}, lifetime{"b", 1010, 1021}), []string{"new"}},
		"same job ID":                {savedGroup("job", "new", lifetime{"a", 21, 30}, lifetime{"b", 1021, 1030}), []string{"new"}},
		"other host":                 {savedGroup("job", "new", lifetime{"c", 2000, 2010}), []string{"new"}},
		"subgroup on the slow clock": {savedGroup("job", "sub", lifetime{"a", 10, 15}), []string{"failed", "sub"}},
		"ranks replaced in turn": {
			slices.Concat(
				savedGroup("job", "gen2", lifetime{"a", 10, 40}, lifetime{"b", 1025, 1040}),
				savedGroup("job", "gen3", lifetime{"a", 45, 60}, lifetime{"b", 1025, 1060})),
			[]string{"failed", "gen2", "gen3"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := diagnose.FromRecords(slices.Concat(failed, test.later))
			var names []string
			for _, g := range r.Groups {
				names = append(names, g.Name)
			}
			assert.Equal(t, test.want, names)

			if slices.Contains(test.want, "failed") {
				assert.Empty(t, r.Ignored)
			} else {
				assert.Empty(t, r.Findings)
				assert.Contains(t, r.String(), "Ignored 2 records of earlier runs")
			}
		})
	}
}

func TestLoadSkipsUnreadableFiles(t *testing.T) {
	dir := t.TempDir()
	alive := lifetime{"a", 1, 2}
	var files []string
	for rank, record := range savedGroup("job", "world", alive, alive, alive) {
		var b bytes.Buffer
		require.NoError(t, observe.Write(&b, record))
		b.Truncate(b.Len() * rank / 2) // only the last file is complete

		files = append(files, filepath.Join(dir, fmt.Sprint("rank", rank, observe.Extension)))
		require.NoError(t, os.WriteFile(files[rank], b.Bytes(), 0o600))
	}

	for _, paths := range [][]string{{dir}, files} {
		r, err := diagnose.Load(paths...)
		require.NoError(t, err)
		require.Len(t, r.Ignored, 2)
		for rank, text := range r.Ignored {
			assert.Contains(t, text, files[rank])
			assert.Equal(t, diagnose.NoDump, r.Groups[0].Ranks[rank].State)
		}
		assert.Equal(t, diagnose.Idle, r.Groups[0].Ranks[2].State)
	}

	_, err := diagnose.Load(files[:2]...)
	assert.ErrorContains(t, err, "unexpected EOF")
	_, err = diagnose.Load(dir, filepath.Join(dir, "typo"))
	assert.ErrorIs(t, err, os.ErrNotExist)
}
