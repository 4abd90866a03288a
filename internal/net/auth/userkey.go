package auth

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// A User determines where the user key is kept. That key is the token of jobs without other credentials.
type User struct {
	ID   int    // effective user ID, or unknownUser
	Home string // "" if there is none
	Temp string // see os.TempDir
}

// unknownUser stands for the user ID on platforms that have none.
const unknownUser = -1

// CurrentUser returns the user of this process.
func CurrentUser() User {
	home, _ := os.UserHomeDir() // keyPaths skips an empty one
	return User{ID: os.Geteuid(), Home: home, Temp: os.TempDir()}
}

// errNoKey indicates that a directory has no key file, or that the user cannot look into it.
var errNoKey = errors.New("no user key")

// Key returns the user key from the first directory that has one or in which it can be created. Any number
// of processes on any number of hosts may call Key at the same time, and get the same key if they share
// that directory. A key file that is not private is an error.
func (u User) Key() ([]byte, error) {
	var failures []string
	for _, path := range u.keyPaths() {
		key, err := u.readKey(path)
		if !errors.Is(err, errNoKey) {
			return key, err
		}

		// Read the file even if creating it has failed. Another process may have created it first. NFS can also
		// report that a link has failed although it was made (see open(2) on O_EXCL).
		createErr := u.createKey(path)
		key, err = u.readKey(path)
		inPlace := createErr == nil || errors.Is(createErr, fs.ErrExist)
		if inPlace || !errors.Is(err, errNoKey) {
			return key, err
		}
		failures = append(failures, createErr.Error())
	}
	return nil, fmt.Errorf("cannot create the user key (%s); set HOME or TMPDIR to a writable directory, "+
		"or set RINGO_TOKEN to the same secret on all ranks", strings.Join(failures, "; "))
}

// ExistingKey is like Key, but returns nil instead of creating a key.
func (u User) ExistingKey() ([]byte, error) {
	for _, path := range u.keyPaths() {
		key, err := u.readKey(path)
		if !errors.Is(err, errNoKey) {
			return key, err
		}
	}
	return nil, nil
}

// keyPaths returns the places for the key file in order of preference. The temporary directories suffice
// for a job on one host. A container with a read-only root file system still has /dev/shm.
func (u User) keyPaths() []string {
	var paths []string
	for _, dir := range []string{u.Home, u.Temp, "/dev/shm"} {
		info, err := os.Stat(dir)
		if err != nil {
			continue
		}

		// In a directory that belongs to someone else, put the user ID into the name. Several users may keep keys
		// there, as in /tmp, or in a home directory that sudo has left in $HOME.
		name := ".ringo.key"
		if !u.owns(info) {
			name = fmt.Sprintf(".ringo-%d.key", u.ID)
		}
		paths = append(paths, filepath.Join(dir, name))
	}
	return paths
}

// readKey returns the key in the file at path. The error wraps errNoKey if there is no such file.
func (u User) readKey(path string) ([]byte, error) {
	entry, err := os.Lstat(path)
	absent := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR)
	if absent {
		return nil, fmt.Errorf("%w: %w", errNoKey, err)
	}
	if err != nil {
		return nil, fmt.Errorf("read the user key: %w", err)
	}

	// Follow only the user's own symbolic links. Another user's could lead to a file with known contents.
	if !u.owns(entry) {
		return nil, u.ownerError(path, entry)
	}
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a FIFO must not block
	if err != nil {
		return nil, fmt.Errorf("read the user key: %w", err)
	}
	defer file.Close()
	if err := u.checkPrivate(file); err != nil {
		return nil, err
	}

	const maxFileSize = 1 << 10
	text, err := io.ReadAll(io.LimitReader(file, maxFileSize))
	if err != nil {
		return nil, fmt.Errorf("read the user key: %w", err)
	}
	key := bytes.TrimSpace(text)
	if raw, err := hex.DecodeString(string(key)); err != nil || len(raw) != tokenSize {
		return nil, fmt.Errorf("the user key %s does not consist of %d hexadecimal digits; delete it to get a new one",
			path, hex.EncodedLen(tokenSize))
	}
	return key, nil
}

// createKey writes a new key to a temporary file and links that to path. Readers therefore never see a
// partial file, and unlike a rename, the link fails if another process was first.
func (u User) createKey(path string) error {
	file, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*") // with mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())

	writeErr := u.writeKey(file)
	closeErr := file.Close() // NFS may report write errors at close
	if err := errors.Join(writeErr, closeErr); err != nil {
		return err
	}
	return os.Link(file.Name(), path)
}

func (u User) writeKey(file *os.File) error {
	if err := u.checkPrivate(file); err != nil {
		return fmt.Errorf("the file system of %s does not keep the owner and mode of files", filepath.Dir(file.Name()))
	}
	if _, err := fmt.Fprintln(file, NewToken()); err != nil {
		return err
	}
	return file.Sync() // a crash must not leave an empty key behind
}

// checkPrivate returns an error unless file is a regular file that only u can access.
func (u User) checkPrivate(file *os.File) error {
	info, err := file.Stat()
	if err != nil {
		return fmt.Errorf("read the user key: %w", err)
	}

	const groupAndOthers = 0o077
	hasModes := u.ID != unknownUser // on Windows, the access list of the user's profile protects the file
	switch {
	case !info.Mode().IsRegular():
		return fmt.Errorf("the user key %s is not a regular file; delete it to get a new one", file.Name())
	case !u.owns(info):
		return u.ownerError(file.Name(), info)
	case hasModes && info.Mode()&groupAndOthers != 0:
		return fmt.Errorf("the user key %s has mode %04o, so other users can access it; delete it to get a new one, "+
			"or run: chmod 600 %[1]s", file.Name(), info.Mode().Perm())
	}
	return nil
}

func (u User) owns(info fs.FileInfo) bool { return OwnerOf(info) == u.ID }

func (u User) ownerError(path string, info fs.FileInfo) error {
	return fmt.Errorf("the user key %s belongs to user %d, not to this user (%d); delete it, "+
		"set HOME to another directory, or set RINGO_TOKEN", path, OwnerOf(info), u.ID)
}
