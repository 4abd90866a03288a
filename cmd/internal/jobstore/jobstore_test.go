package jobstore

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A token file stays a file for local ranks. Its content may not fit in a variable.
func TestBinaryTokenFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(path, []byte("sixteen bytes\x00and more"), 0o600))
	t.Setenv("RINGO_TOKEN_FILE", path)

	s, err := Open("test")
	require.NoError(t, err)
	defer s.Close()
	assert.NotContains(t, strings.Join(s.Variables(), " "), "RINGO_TOKEN")

	_, err = OpenForHosts("test")
	assert.ErrorContains(t, err, "not text")
}

func TestListOfNetworks(t *testing.T) {
	t.Setenv("RINGO_NETWORK", "127.0.0.0/8,127.0.0.1/32")
	s, err := OpenForHosts("test")
	require.NoError(t, err)
	s.Close()

	t.Setenv("RINGO_NETWORK", "127.0.0.0/8,nosuch0")
	_, err = OpenForHosts("test")
	assert.ErrorContains(t, err, `"nosuch0" (RINGO_NETWORK)`)
}
