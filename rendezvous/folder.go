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

// A directory is a meeting place: the rank that serves the store leaves a notice
// there, and the others read where it is. Whoever else writes to the directory can
// remove the notice, but not forge one: it must belong to this user.
//
// Two runs may come to one directory. The notice is made by whoever is first; one
// whose server is gone makes room for the next.
type directory struct{ dir string }

const (
	addressFileName = "ringo-store"
	maxAddressFile  = 64 << 10
	// lockTimeout is how long a notice may be locked, and how long one may be there
	// that cannot be read: somebody is writing it.
	lockTimeout = time.Second
)

// addressFile says where a store is, and who serves it. It is written as JSON.
type addressFile struct {
	hello
	Addrs      []string `json:"addrs"`            // all at which the server listens
	Secret     string   `json:"secret,omitempty"` // the token, where none is configured
	CreatedDir bool     `json:"made"`             // the server has made the directory
}

// endpoints are those at which n's server may be reached.
func (af addressFile) endpoints(token []byte) []endpoint {
	if len(token) == 0 {
		token = []byte(af.Secret)
	}
	all := make([]endpoint, len(af.Addrs))
	for i, addr := range af.Addrs {
		all[i] = endpoint{addr: addr, token: token, server: af.Server}
	}
	return all
}

// errIncomplete says that a notice is not finished, or never will be.
var errIncomplete = errors.New("it is unfinished")

// read reads the notice. It answers fs.ErrNotExist where there is none.
func (f directory) read() (addressFile, error) {
	root, err := os.OpenRoot(f.dir) // each time: network file systems then look whether the directory has changed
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
		return af, fmt.Errorf("%s is no regular file: somebody else made it; choose another directory", path)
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

// checkOwner refuses a file of another user, who could lead the ranks to a store of
// his own. Who this user is, a network file system may see in its own way.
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

// publish makes n the notice, in place of the one of the server old, which is gone; ""
// for none or one that cannot be read. It answers fs.ErrExist when somebody else
// was faster.
func (f directory) publish(af addressFile, old string) error {
	err := os.MkdirAll(filepath.Dir(f.dir), 0o700)
	if err == nil {
		err = os.Mkdir(f.dir, 0o700)
		af.CreatedDir = err == nil
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return f.withLock(func(root *os.Root) error {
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

// writeAddressFile writes a new notice. Its last byte makes it readable.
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
	if err = errors.Join(err, file.Close()); err != nil { // a network file system may say at close that the disk is full
		root.Remove(addressFileName)
	}
	return err
}

// remove takes away the notice of server, if it is still there, and the directory
// if that server made it and nothing else is in it.
func (f directory) remove(server string) error {
	created := false
	err := f.withLock(func(root *os.Root) error {
		af, err := readAddressFile(root)
		if err != nil || af.Server != server {
			return nil // gone, or somebody else's
		}
		created = af.CreatedDir
		return root.Remove(addressFileName)
	})
	if created && err == nil {
		os.Remove(f.dir) // refuses, as it should, while there is anything else
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// withLock calls do while no other server changes the notice. On a file system
// without locks, and where somebody holds one for too long, it goes on without.
func (f directory) withLock(do func(*os.Root) error) error {
	root, err := os.OpenRoot(f.dir)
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
