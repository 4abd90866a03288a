package leasedir

import (
	"math"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestReports(t *testing.T) {
	d := Dir(t.TempDir())
	assert.ErrorIs(t, d.Append(), os.ErrNotExist)
	require.NoError(t, d.Create())

	want := []Report{
		{Kind: Running, Step: 3, Steps: 10, Loss: 1e-9},
		{Kind: Stopped, Step: 7, Loss: math.Inf(1)},
	}
	require.NoError(t, d.Append(want...))
	got, _, err := d.Read(0)
	require.NoError(t, err)
	assert.Equal(t, want, got)
}

func TestReadWaitsForTheEndOfALine(t *testing.T) {
	d := Dir(t.TempDir())
	const start = "other\nsaved\nsaved at step -1 of 2 with loss 1\nsaved at step 1 of 2 with loss 1"
	require.NoError(t, os.WriteFile(d.ReportFile(), []byte(start), 0o666))
	got, offset, err := d.Read(0)
	require.NoError(t, err)
	assert.Empty(t, got)

	require.NoError(t, os.WriteFile(d.ReportFile(), []byte(start+"5\n"), 0o666))
	got, _, err = d.Read(offset)
	require.NoError(t, err)
	assert.Equal(t, []Report{{Kind: Saved, Step: 1, Steps: 2, Loss: 15}}, got)
}

func FuzzParse(f *testing.F) {
	f.Add("running at step 1 of 2 with loss NaN\n")
	f.Fuzz(func(t *testing.T, line string) {
		r, ok := parse(line)
		if !ok {
			return
		}
		again, ok := parse(r.String())
		assert.True(t, ok)
		assert.Equal(t, r.String(), again.String()) // as text, because the loss may be NaN
	})
}
