package statedir

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// reopen returns the records in dir.
func reopen(dir string) (map[string][]byte, error) {
	d, err := Open(dir)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return d.Load()
}

func TestSaveAndLoad(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	records, err := reopen(dir)
	require.NoError(t, err)
	assert.Empty(t, records)

	d, err := Open(dir)
	require.NoError(t, err)
	require.NoError(t, d.Save(map[string][]byte{"replaced": {1}, "deleted": {2}}))
	require.NoError(t, d.Save(map[string][]byte{"replaced": {3}, "deleted": nil, "absent": nil}))
	require.NoError(t, d.Close())

	records, err = reopen(dir)
	require.NoError(t, err)
	assert.Equal(t, map[string][]byte{"replaced": {3}}, records)
}

func TestCorruptFile(t *testing.T) {
	dir := t.TempDir()
	d, err := Open(dir)
	require.NoError(t, err)
	require.NoError(t, d.Save(map[string][]byte{"key": bytes.Repeat([]byte("value"), 10_000)}))
	require.NoError(t, d.Close())
	intact, err := os.ReadFile(filepath.Join(dir, fileName))
	require.NoError(t, err)

	headers := 2 * os.Getpagesize()
	garbage := bytes.Repeat([]byte{0xa5}, len(intact))
	for name, damaged := range map[string][]byte{
		"another file":  []byte("not a database"),
		"overwritten":   garbage,
		"only headers":  append(bytes.Clone(intact[:headers]), garbage[headers:]...),
		"changed value": bytes.Replace(intact, []byte("value"), []byte("Value"), 1),
		"changed name":  bytes.Replace(intact, bucketName, []byte("Records"), 1),
		"truncated":     intact[:2*headers],
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.WriteFile(filepath.Join(dir, fileName), damaged, 0o600))
			_, err := reopen(dir)
			assert.ErrorContains(t, err, "is corrupt")
		})
	}
}
