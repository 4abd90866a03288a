//go:build unix

package auth

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

// Commit a4e6b191 wrote the file. The key protects nothing.
func TestStoredUserKey(t *testing.T) {
	stored := storedtest.Read(t, "userkey-1.txt")
	home := filepath.Dir(storedtest.TempFile(t, ".ringo.key", stored))

	key, err := User{ID: os.Geteuid(), Home: home}.Key()
	require.NoError(t, err)
	assert.Equal(t, bytes.TrimSpace(stored), key)
}
