package rendezvous

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// directory is a shared directory in which the store server publishes its address file. Clients
// accept only a file owned by the current user, so other users with write access can delete it but
// not forge it.
//
// If two runs use the same directory, the first to create the file wins. A stale file, whose server
// no longer responds, is replaced.
type directory struct{ dir string }

const (
	addressFileName = "ringo-store"
	maxAddressFile  = 64 << 10
	// lockTimeout limits the wait for the directory lock and for a partially written file.
	lockTimeout = time.Second
)

// addressFile is the JSON document that identifies and locates a store server.
type addressFile struct {
	hello
	Addrs      []string `json:"addrs"`            // all addresses of the server
	Secret     string   `json:"secret,omitempty"` // generated token, if none is configured
	CreatedDir bool     `json:"made"`             // the server created the directory
}

// token returns the configured token or else the generated one.
func (af addressFile) token(configured []byte) []byte {
	if len(configured) > 0 {
		return configured
	}
	return []byte(af.Secret)
}

// endpoints returns the server's addresses, each with the token to use.
func (af addressFile) endpoints(token []byte) []endpoint {
	all := make([]endpoint, len(af.Addrs))
	for i, addr := range af.Addrs {
		all[i] = endpoint{addr: addr, token: af.token(token), server: af.Server}
	}
	return all
}

// errIncomplete indicates that an address file is partially written or corrupt.
var errIncomplete = errors.New("incomplete address file")

// read returns the address file, or fs.ErrNotExist.
func (d directory) read() (addressFile, error) {
	root, err := os.OpenRoot(d.dir) // reopening makes NFS revalidate its cache
	if err != nil {
		return addressFile{}, err
	}
	defer root.Close()
	return readAddressFile(root)
}

func readAddressFile(root *os.Root) (af addressFile, err error) {
	existing, err := root.Lstat(addressFileName)
	if err != nil {
		return af, err
	}
	path := filepath.Join(root.Name(), addressFileName)
	if !existing.Mode().IsRegular() {
		return af, fmt.Errorf("%s is not a regular file; choose another directory", path)
	}
	file, err := root.OpenFile(addressFileName, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return af, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return af, err
	}
	if err := checkOwner(root, path, info); err != nil {
		return af, err
	}
	text, err := io.ReadAll(io.LimitReader(file, maxAddressFile))
	if err != nil {
		return af, err
	}
	if json.Unmarshal(text, &af) != nil || af.Server == "" {
		return addressFile{}, fmt.Errorf("%s: %w", path, errIncomplete)
	}
	return af, nil
}

// checkOwner rejects a file owned by another user, who could redirect the ranks to a rogue store.
// Network file systems may remap UIDs, so it also compares the owner with that of a probe file.
func checkOwner(root *os.Root, path string, info fs.FileInfo) error {
	owner, uid := ownerOf(info), os.Geteuid()
	if owner == uid || owner < 0 {
		return nil
	}
	probe := "." + addressFileName + "-" + nonce()
	if file, err := root.OpenFile(probe, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600); err == nil {
		probeInfo, err := file.Stat()
		file.Close()
		root.Remove(probe)
		if err == nil && ownerOf(probeInfo) == owner {
			return nil
		}
	}
	return fmt.Errorf("%s belongs to user %d, not to this user (%d): choose another directory", path, owner, uid)
}

// publish writes the address file. It replaces an incomplete file or that of the dead server with
// ID old, and returns fs.ErrExist if another server published first.
func (d directory) publish(af addressFile, old string) error {
	err := os.MkdirAll(filepath.Dir(d.dir), 0o700)
	if err == nil {
		err = os.Mkdir(d.dir, 0o700)
		af.CreatedDir = err == nil
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return d.withLock(func(root *os.Root) error {
		existing, err := readAddressFile(root)
		switch {
		case err == nil && existing.Server == old, errors.Is(err, errIncomplete):
			af.CreatedDir = af.CreatedDir || existing.CreatedDir
			err = root.Remove(addressFileName)
		case errors.Is(err, fs.ErrNotExist):
			err = nil
		case err == nil:
			err = fs.ErrExist
		}
		if err != nil {
			return err
		}
		return writeAddressFile(root, af)
	})
}

// writeAddressFile creates the file. A partial write is invalid JSON, so readers can detect it.
func writeAddressFile(root *os.Root, af addressFile) error {
	text, err := json.Marshal(af)
	if err != nil {
		return err
	}
	file, err := root.OpenFile(addressFileName, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(text)
	if err = errors.Join(err, file.Close()); err != nil { // NFS may report write errors at close
		root.Remove(addressFileName)
	}
	return err
}

// remove deletes the address file if it belongs to server. It also deletes the directory if the
// server created it and it is now empty.
func (d directory) remove(server string) error {
	created := false
	err := d.withLock(func(root *os.Root) error {
		af, err := readAddressFile(root)
		if err != nil || af.Server != server {
			return nil // already removed or replaced
		}
		created = af.CreatedDir
		return root.Remove(addressFileName)
	})
	if created && err == nil {
		os.Remove(d.dir) // fails harmlessly if not empty
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// withLock calls do with the directory locked. It proceeds without the lock after lockTimeout or if
// the file system does not support locking.
func (d directory) withLock(do func(*os.Root) error) error {
	root, err := os.OpenRoot(d.dir)
	if err != nil {
		return err
	}
	defer root.Close()
	self, err := root.Open(".")
	if err != nil {
		return err
	}
	defer self.Close() // unlocks
	for end := time.Now().Add(lockTimeout); errors.Is(tryLock(self), syscall.EWOULDBLOCK) && time.Now().Before(end); {
		time.Sleep(minBackoff)
	}
	return do(root)
}

// wrapError adds the directory path to err.
func (d directory) wrapError(err error) error {
	var other *InUseError
	if errors.As(err, &other) {
		return fmt.Errorf("rendezvous: %w", err)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("rendezvous: %s: the store server has not published its address yet: %w", d.dir, err)
	}
	return fmt.Errorf("rendezvous: directory %s: %w", d.dir, err)
}
