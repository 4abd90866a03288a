// Package statedir keeps the state of "ringo store" in a bbolt database.
package statedir

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

const (
	fileName = "store.db"
	// lockTimeout gives a previous server time to exit.
	lockTimeout = 2 * time.Second
)

// bucketName names the only bucket. bbolt has no checksums for data, so the bucket's sequence number
// holds the sum of the checksums of its records.
var bucketName = []byte("records")

// Dir is a state directory that this process has locked. It implements rdzv.Storage.
type Dir struct {
	db *bbolt.DB
}

// Open opens the state in dir, and creates both if necessary. Only this user can read them.
func Open(dir string) (*Dir, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the state directory: %w", err)
	}

	path := filepath.Join(dir, fileName)
	var db *bbolt.DB
	err := recovering(func() (err error) {
		db, err = bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockTimeout})
		return err
	})

	_, isPathError := errors.AsType[*fs.PathError](err)
	_, isSystemError := errors.AsType[syscall.Errno](err)
	switch {
	case errors.Is(err, bbolterrors.ErrTimeout):
		return nil, fmt.Errorf("state directory %s is in use by another store; stop it, or choose another --state-dir", dir)
	case isPathError || isSystemError:
		return nil, fmt.Errorf("open the state in %s: %w", dir, err)
	case err != nil:
		return nil, corruptError(path, err)
	}

	syncDir(dir)
	syncDir(filepath.Dir(dir))
	return &Dir{db: db}, nil
}

// syncDir makes the new entries of dir durable, on the systems that need and allow that.
func syncDir(dir string) {
	f, err := os.Open(dir)
	if err != nil {
		return
	}
	defer f.Close()
	_ = f.Sync()
}

// Load returns all records, after verifying them.
func (d *Dir) Load() (map[string][]byte, error) {
	records := make(map[string][]byte)
	err := recovering(func() error {
		return d.db.View(func(tx *bbolt.Tx) error { return load(tx, records) })
	})
	if err != nil {
		return nil, corruptError(d.db.Path(), err)
	}
	return records, nil
}

func load(tx *bbolt.Tx, records map[string][]byte) error {
	bucket := tx.Bucket(bucketName)
	if bucket == nil {
		// A new database starts with transaction 1.
		if tx.ID() > 1 {
			return errors.New("its records are missing")
		}
		return nil
	}

	var sum uint64
	cursor := bucket.Cursor()
	for name, value := cursor.First(); name != nil; name, value = cursor.Next() {
		sum += checksum(name, value)
		records[string(name)] = bytes.Clone(value)
	}
	if sum != bucket.Sequence() {
		return errors.New("checksum mismatch")
	}

	// Damage to the list of free pages would otherwise spread with the next write.
	var first error
	for err := range tx.Check() {
		if first == nil {
			first = err
		}
	}
	return first
}

// Save applies the changes in one transaction. A nil value deletes the record.
func (d *Dir) Save(changes map[string][]byte) error {
	err := recovering(func() error {
		return d.db.Update(func(tx *bbolt.Tx) error { return save(tx, changes) })
	})
	if err != nil {
		return fmt.Errorf("%w; check the free space and the disk of %s", err, d.db.Path())
	}
	return nil
}

func save(tx *bbolt.Tx, changes map[string][]byte) error {
	bucket, err := tx.CreateBucketIfNotExists(bucketName)
	if err != nil {
		return err
	}

	sum := bucket.Sequence()
	for text, value := range changes {
		name := []byte(text)
		if old := bucket.Get(name); old != nil {
			sum -= checksum(name, old)
		}

		if value == nil {
			err = bucket.Delete(name)
		} else {
			sum += checksum(name, value)
			err = bucket.Put(name, value)
		}
		if err != nil {
			return err
		}
	}
	return bucket.SetSequence(sum)
}

// Close releases the directory.
func (d *Dir) Close() error { return d.db.Close() }

func checksum(name, value []byte) uint64 {
	return uint64(crc32.Update(crc32.ChecksumIEEE(name), crc32.IEEETable, value))
}

// recovering calls f and returns a panic as an error. In a damaged file, bbolt panics or reads beyond the
// end of its mapping.
func recovering(f func() error) (err error) {
	previous := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previous)
	defer func() {
		if reason := recover(); reason != nil {
			err = fmt.Errorf("%v", reason)
		}
	}()
	return f()
}

func corruptError(path string, reason error) error {
	return fmt.Errorf("%s is corrupt (%w); delete it and restart the jobs that used this store", path, reason)
}
