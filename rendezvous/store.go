package rendezvous

import (
	"context"
	"errors"
	"fmt"
)

// Store is a client of a key-value store with write-once keys, blocking reads and append-only logs.
// Implementations must be safe for concurrent use and must not retain or share value slices.
//
// Keys have 1 to [MaxKey] arbitrary bytes and values 0 to [MaxValue]; larger ones fail with
// [ErrTooLarge]. If a call's context is done, its error wraps the context's error, and a write may
// or may not have taken effect.
type Store interface {
	// Put stores value permanently unless key already exists. It returns the key's current value.
	Put(ctx context.Context, key string, value []byte) (stored []byte, err error)
	// PutEphemeral is like Put, but the key is deleted when this client closes, fails or releases
	// it.
	PutEphemeral(ctx context.Context, key string, value []byte) (stored []byte, err error)
	// Release deletes an ephemeral key owned by this client. It ignores all other keys.
	Release(ctx context.Context, key string) error
	// Get waits until key exists and returns its value.
	Get(ctx context.Context, key string) ([]byte, error)
	// Collect waits until the keys prefix+"0" through prefix+strconv.Itoa(n-1) all exist
	// simultaneously and returns their values in order. Their total size may exceed MaxValue. n
	// must be from 1 to MaxCollect.
	Collect(ctx context.Context, prefix string, n int) ([][]byte, error)
	// Append adds an entry to log and returns its zero-based index. Entry i is stored permanently
	// under the key "<log>/<i>". A client that cannot receive from the store must not be able to
	// append.
	Append(ctx context.Context, log string, value []byte) (int, error)
	// OnDisconnect registers a disconnect event: if this client disconnects without Close, the
	// store appends value and the reason to log (see ParseDisconnect). Each call replaces the
	// previous event. An empty log name clears it.
	OnDisconnect(ctx context.Context, log string, value []byte) error
	// List returns the keys that begin with prefix, sorted. It does not wait.
	List(ctx context.Context, prefix string) ([]string, error)
	// Close disconnects the client and discards its disconnect event. Blocked and subsequent calls
	// return ErrClosed. Close is idempotent.
	Close() error
}

// Size limits common to all stores.
const (
	// MaxKey is the maximum key length in bytes.
	MaxKey = 256
	// MaxValue is the maximum value length in bytes (1 MiB).
	MaxValue = 1 << 20
	// MaxCollect is the maximum number of keys in one Collect call.
	MaxCollect = 1 << 20
	// MaxStored is the maximum total size of all keys and values in bytes (64 MiB).
	MaxStored = 64 << 20
)

// Errors returned by stores, usually wrapped. Test for them with errors.Is.
var (
	// ErrClosed indicates that the client or the server was closed gracefully.
	ErrClosed = errors.New("rendezvous store closed")
	// ErrLost indicates that the server failed, became unreachable or dropped this client.
	ErrLost = errors.New("rendezvous store lost")
	// ErrTooLarge indicates that a key, a value or the whole store would exceed its size limit.
	ErrTooLarge = errors.New("too large for the rendezvous store")
)

func checkKey(key string) error {
	switch {
	case key == "":
		return errors.New("rendezvous: key must not be empty")
	case len(key) > MaxKey:
		return fmt.Errorf("%w: key of %d bytes, want at most %d", ErrTooLarge, len(key), MaxKey)
	}
	return nil
}

func checkPut(key string, value []byte) error {
	if err := checkKey(key); err != nil {
		return err
	}
	if len(value) > MaxValue {
		return fmt.Errorf("%w: value of %d bytes for %q, want at most %d", ErrTooLarge, len(value), key, MaxValue)
	}
	return nil
}

// numberSize is the number of key bytes reserved for "/" and a decimal index.
const numberSize = 11

// checkAppend validates a log entry, reserving space for a disconnect reason.
func checkAppend(log string, value []byte) error {
	switch {
	case log == "":
		return errors.New("rendezvous: log name must not be empty")
	case len(log) > MaxKey-numberSize:
		return fmt.Errorf("%w: log name of %d bytes, want at most %d", ErrTooLarge, len(log), MaxKey-numberSize)
	case len(value) > MaxValue-maxReason:
		return fmt.Errorf("%w: entry of %d bytes for %q, want at most %d", ErrTooLarge, len(value), log, MaxValue-maxReason)
	}
	return nil
}

func checkDisconnect(log string, value []byte) error {
	if log == "" {
		return nil
	}
	return checkAppend(log, value)
}

func checkCollect(prefix string, n int) error {
	switch {
	case n < 1 || n > MaxCollect:
		return fmt.Errorf("rendezvous: collect %d keys %q: want 1 to %d", n, prefix, MaxCollect)
	case len(prefix) > MaxKey-numberSize:
		return fmt.Errorf("%w: prefix of %d bytes, want at most %d", ErrTooLarge, len(prefix), MaxKey-numberSize)
	}
	return nil
}

func checkPrefix(prefix string) error {
	if len(prefix) > MaxKey {
		return fmt.Errorf("%w: prefix of %d bytes, want at most %d", ErrTooLarge, len(prefix), MaxKey)
	}
	return nil
}
