package rdzv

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
	maxAddressFile  = 64 << 10 // bytes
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

// publish writes the address file. It replaces an incomplete file or that of the server with the ID
// deadServer, and returns fs.ErrExist if another server published first.
func (d directory) publish(af addressFile, deadServer string) error {
	err := d.create()
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	af.CreatedDir = err == nil

	return d.withLock(func(root *os.Root) error {
		existing, err := readAddressFile(root)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return writeAddressFile(root, af)
		case err != nil && !errors.Is(err, errIncomplete):
			return err
		case err == nil && existing.Server != deadServer:
			return fs.ErrExist
		}

		// The file is stale. Take over the duty of removing the directory.
		if existing.CreatedDir {
			af.CreatedDir = true
		}
		if err := root.Remove(addressFileName); err != nil {
			return err
		}
		return writeAddressFile(root, af)
	})
}

// create makes the directory and its parents. It returns fs.ErrExist if the directory exists.
func (d directory) create() error {
	if err := os.MkdirAll(filepath.Dir(d.dir), 0o700); err != nil {
		return err
	}
	return os.Mkdir(d.dir, 0o700)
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

	waitForLock(self)
	return do(root)
}

// wrapError adds the directory path to err.
func (d directory) wrapError(err error) error {
	if _, ok := errors.AsType[*InUseError](err); ok { // it names the directory already
		return fmt.Errorf("rendezvous: %w", err)
	}
	return fmt.Errorf("rendezvous: directory %s: %w", d.dir, err)
}

// waitForLock locks f, unless that is unsupported or takes longer than lockTimeout.
func waitForLock(f *os.File) {
	deadline := time.Now().Add(lockTimeout)
	for {
		err := tryLock(f)
		heldByAnother := errors.Is(err, syscall.EWOULDBLOCK)
		if !heldByAnother || !time.Now().Before(deadline) {
			return
		}
		time.Sleep(minBackoff)
	}
}

// readAddressFile reads the address file, if it is a regular file that belongs to this user.
func readAddressFile(root *os.Root) (addressFile, error) {
	path := filepath.Join(root.Name(), addressFileName)
	linkInfo, err := root.Lstat(addressFileName)
	if err != nil {
		return addressFile{}, err
	}
	if !linkInfo.Mode().IsRegular() {
		return addressFile{}, fmt.Errorf("%s is not a regular file; choose another directory", path)
	}

	// The file may have been replaced since Lstat. O_NONBLOCK keeps a FIFO from blocking the open,
	// and the owner that counts is that of the opened file.
	file, err := root.OpenFile(addressFileName, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return addressFile{}, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return addressFile{}, err
	}
	if err := checkOwner(root, path, info); err != nil {
		return addressFile{}, err
	}

	text, err := io.ReadAll(io.LimitReader(file, maxAddressFile))
	if err != nil {
		return addressFile{}, err
	}
	var af addressFile
	if err := json.Unmarshal(text, &af); err != nil || af.Server == "" {
		return addressFile{}, fmt.Errorf("%s: %w", path, errIncomplete)
	}
	return af, nil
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

	_, writeErr := file.Write(text)
	closeErr := file.Close() // NFS may report write errors at close
	if err := errors.Join(writeErr, closeErr); err != nil {
		root.Remove(addressFileName)
		return err
	}
	return nil
}

// unknownOwner stands for the UID on platforms and file systems that report none.
const unknownOwner = -1

// checkOwner rejects a file owned by another user, who could redirect the ranks to a rogue store.
func checkOwner(root *os.Root, path string, info fs.FileInfo) error {
	owner := ownerOf(info)
	uid := os.Geteuid()
	if owner == uid || owner < 0 {
		return nil
	}
	if owner == ownerOfNewFiles(root) { // network file systems may remap UIDs
		return nil
	}
	return fmt.Errorf("%s belongs to user %d, not to this user (%d): choose another directory", path, owner, uid)
}

// ownerOfNewFiles returns the UID that files get if this process creates them in root, or unknownOwner.
func ownerOfNewFiles(root *os.Root) int {
	probe := "." + addressFileName + "-" + nonce()
	file, err := root.OpenFile(probe, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return unknownOwner
	}
	defer root.Remove(probe)
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return unknownOwner
	}
	return ownerOf(info)
}
