//go:build unix

package auth

import (
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func newUser(t *testing.T) User {
	return User{ID: os.Geteuid(), Home: t.TempDir(), Temp: t.TempDir()}
}

func TestUserKeyIsCreatedOnce(t *testing.T) {
	u := newUser(t)
	existing, err := u.ExistingKey()
	require.NoError(t, err)
	require.Nil(t, existing)

	keys := make([][]byte, 32)
	var racing sync.WaitGroup
	for i := range keys {
		racing.Go(func() {
			var err error
			keys[i], err = u.Key()
			assert.NoError(t, err)
		})
	}
	racing.Wait()

	existing, err = u.ExistingKey()
	require.NoError(t, err)
	require.Len(t, existing, 64)
	for _, key := range keys {
		assert.Equal(t, existing, key)
	}

	entries, err := os.ReadDir(u.Home)
	require.NoError(t, err)
	require.Len(t, entries, 1, "temporary files must be gone")
	info, err := os.Stat(filepath.Join(u.Home, ".ringo.key"))
	require.NoError(t, err)
	assert.Equal(t, os.FileMode(0o600), info.Mode())

	other, err := newUser(t).Key()
	require.NoError(t, err)
	assert.NotEqual(t, existing, other)
}

func TestUserKeyWithoutHome(t *testing.T) {
	homes := map[string]string{
		"unset":         "",
		"missing":       filepath.Join(t.TempDir(), "missing"),
		"not directory": os.DevNull,
		"read-only":     "/proc", // even for root
	}
	for name, home := range homes {
		u := newUser(t)
		u.Home = home
		key, err := u.Key()
		require.NoError(t, err, name)

		stored, err := os.ReadFile(filepath.Join(u.Temp, ".ringo.key"))
		require.NoError(t, err, name)
		assert.Equal(t, string(key)+"\n", string(stored), name)
	}
}

func TestUnsafeUserKey(t *testing.T) {
	const otherUser = 12345
	tests := map[string]struct {
		change    func(path string) error
		needsRoot bool
		want      string
	}{
		"readable": {change: func(path string) error { return os.Chmod(path, 0o640) }, want: "chmod 600"},
		"writable": {change: func(path string) error { return os.Chmod(path, 0o602) }, want: "chmod 600"},
		"empty":    {change: func(path string) error { return os.Truncate(path, 0) }, want: "64 hexadecimal digits"},
		"FIFO": {
			change: func(path string) error {
				os.Remove(path)
				return syscall.Mkfifo(path, 0o600)
			},
			want: "not a regular file",
		},
		"other owner": {
			change:    func(path string) error { return os.Chown(path, otherUser, otherUser) },
			needsRoot: true,
			want:      "belongs to user 12345",
		},
		"link of another user": {
			change: func(path string) error {
				os.Rename(path, path+".target")
				os.Symlink(path+".target", path)
				return os.Lchown(path, otherUser, otherUser)
			},
			needsRoot: true,
			want:      "belongs to user 12345",
		},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			if test.needsRoot && os.Geteuid() != 0 {
				testenv.Missing(t, "root", "cannot change the owner of a file")
			}
			u := newUser(t)
			_, err := u.Key()
			require.NoError(t, err)
			path := filepath.Join(u.Home, ".ringo.key")
			require.NoError(t, test.change(path))

			_, err = u.Key()
			assert.ErrorContains(t, err, test.want)
			assert.ErrorContains(t, err, path)
		})
	}
}

func TestUserKeyMode(t *testing.T) {
	u := newUser(t)
	_, err := u.Key()
	require.NoError(t, err)
	readWithMode := func(mode os.FileMode) error {
		require.NoError(t, os.Chmod(filepath.Join(u.Home, ".ringo.key"), mode))
		_, err := u.Key()
		return err
	}

	for _, mode := range []os.FileMode{0o400, 0o600, 0o700} {
		assert.NoError(t, readWithMode(mode), mode)
	}
	for _, mode := range []os.FileMode{0o640, 0o620, 0o610, 0o604, 0o602, 0o601} {
		assert.ErrorContains(t, readWithMode(mode), "chmod 600", mode)
	}
}

// Under sudo, root must not take the place of the key of the user whose home it has inherited.
func TestUserKeyInAnotherHome(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Missing(t, "root", "cannot change the owner of a file")
	}
	u := newUser(t)
	require.NoError(t, os.Chown(u.Home, 12345, 12345))

	_, err := u.Key()
	require.NoError(t, err)
	assert.FileExists(t, filepath.Join(u.Home, ".ringo-0.key"))
	assert.NoFileExists(t, filepath.Join(u.Home, ".ringo.key"))
}
