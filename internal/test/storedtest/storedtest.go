// Package storedtest helps to test that the files of earlier releases stay readable.
//
// A package keeps those files in testdata/stored. Each has its version in its name. When a format gets a new
// version, add a file, and leave the existing ones as they are.
package storedtest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Path returns the path of a stored file of the package under test.
func Path(name string) string { return filepath.Join("testdata", "stored", name) }

// Read returns the contents of a stored file of the package under test.
func Read(t *testing.T, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(Path(name))
	require.NoError(t, err)
	return text
}

// Edit returns text with new in place of each old, which must occur.
func Edit(t *testing.T, text []byte, old, new string) []byte {
	t.Helper()
	require.Contains(t, string(text), old)
	return bytes.ReplaceAll(text, []byte(old), []byte(new))
}

// TempFile writes a temporary file that only the user can read, and returns its path.
func TempFile(t *testing.T, name string, text []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, text, 0o600))
	return path
}

// AssertWhole checks that every value in the JSON text stored is at the same place in the JSON encoding of
// loaded. That encoding may have further keys.
func AssertWhole(t *testing.T, stored []byte, loaded any) {
	t.Helper()
	encoded, err := json.Marshal(loaded)
	require.NoError(t, err)
	assertContains(t, "", decode(t, stored), decode(t, encoded))
}

func decode(t *testing.T, text []byte) (value any) {
	t.Helper()
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber() // a float64 would round times in nanoseconds
	require.NoError(t, decoder.Decode(&value))
	return value
}

func assertContains(t *testing.T, path string, want, got any) {
	t.Helper()
	if want != nil && reflect.TypeOf(want) != reflect.TypeOf(got) {
		t.Errorf("%s is %v, want %v", path, got, want)
		return
	}

	switch want := want.(type) {
	case map[string]any:
		for key, value := range want {
			assertContains(t, path+"."+key, value, got.(map[string]any)[key])
		}
	case []any:
		require.Len(t, got, len(want), path)
		for i, value := range want {
			assertContains(t, fmt.Sprintf("%s[%d]", path, i), value, got.([]any)[i])
		}
	default:
		assert.Equal(t, want, got, path)
	}
}

// Newer returns the end of the error for a file that has the given version, in a release that reads the
// version before it.
func Newer(version int) string {
	return fmt.Sprintf("has version %d, but this release of Ringo reads only up to version %d; upgrade Ringo",
		version, version-1)
}
