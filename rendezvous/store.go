package rendezvous

import (
	"context"
	"errors"
	"fmt"
)

// Store is where ranks leave what the others need in order to find them. All
// methods may be called from many goroutines at once.
//
// Keys are 1 to MaxKey arbitrary bytes, values 0 to MaxValue bytes; what is
// larger answers ErrTooLarge. A call whose context ends returns an error that
// wraps the context's; whether a write then took place is open.
type Store interface {
	// Put stores value under key for good unless the key exists, and returns
	// what the key holds now.
	Put(ctx context.Context, key string, value []byte) (stored []byte, err error)
	// PutEphemeral is Put for as long as this client lives: the key goes when the client
	// ends, in whatever way, or at Release.
	PutEphemeral(ctx context.Context, key string, value []byte) (stored []byte, err error)
	// Release removes a key that this client holds. With any other key it does
	// nothing.
	Release(ctx context.Context, key string) error
	// Get waits for key and returns its value.
	Get(ctx context.Context, key string) ([]byte, error)
	// Collect waits until the n keys prefix + "0" to prefix + (n-1), in decimal,
	// are there at the same time, and returns their values by number. Together
	// they may be larger than MaxValue. n is from 1 to MaxCollect.
	Collect(ctx context.Context, prefix string, n int) ([][]byte, error)
	// Append adds an entry to log and returns its number, from 0. Entry i is the
	// key log + "/" + i, for good. A client that does not hear the store cannot
	// append.
	Append(ctx context.Context, log string, value []byte) (int, error)
	// OnDisconnect leaves a last will: if this client ends without Close, the store
	// appends value to log, with a sentence that says how the client ended; see
	// SplitWill. A later Will replaces an earlier one, and one for the log ""
	// leaves none.
	OnDisconnect(ctx context.Context, log string, value []byte) error
	// List returns the keys that begin with prefix, sorted. It does not wait.
	List(ctx context.Context, prefix string) ([]string, error)
	// Close ends this client and discards its will. Calls that wait, and calls
	// that follow, get ErrClosed. A second Close does nothing.
	Close() error
}

// What every store allows.
const (
	// MaxKey is the longest key, in bytes.
	MaxKey = 256
	// MaxValue is the largest value, in bytes (1 MiB).
	MaxValue = 1 << 20
	// MaxCollect is how many keys Collect takes at most.
	MaxCollect = 1 << 20
	// MaxStored is what a store holds in all its keys and values together, in
	// bytes (64 MiB).
	MaxStored = 64 << 20
)

// The errors of stores. Test with errors.Is; the error around them says where
// and why.
var (
	// ErrClosed says that the store was closed on purpose, here or by its
	// server.
	ErrClosed = errors.New("rendezvous store closed")
	// ErrLost says that the store is gone without goodbye, or has given this
	// client up.
	ErrLost = errors.New("rendezvous store lost")
	// ErrTooLarge says that a key, a value or the whole store would exceed its
	// limit.
	ErrTooLarge = errors.New("too large for the rendezvous store")
)

// checkKey says whether key can be one.
func checkKey(key string) error {
	switch {
	case key == "":
		return errors.New("rendezvous: the empty key is none")
	case len(key) > MaxKey:
		return fmt.Errorf("%w: key of %d bytes, at most %d", ErrTooLarge, len(key), MaxKey)
	}
	return nil
}

// checkPut says whether key and value can be stored.
func checkPut(key string, value []byte) error {
	if err := checkKey(key); err != nil {
		return err
	}
	if len(value) > MaxValue {
		return fmt.Errorf("%w: value of %d bytes for %q, at most %d", ErrTooLarge, len(value), key, MaxValue)
	}
	return nil
}

// numberSize is what "/" and the number of an entry add to the name of its log.
const numberSize = 11

// checkAppend says whether value can be an entry of log, with room for the
// sentence of a will.
func checkAppend(log string, value []byte) error {
	switch {
	case log == "":
		return errors.New("rendezvous: the empty name is no log")
	case len(log) > MaxKey-numberSize:
		return fmt.Errorf("%w: name of a log of %d bytes, at most %d", ErrTooLarge, len(log), MaxKey-numberSize)
	case len(value) > MaxValue-maxReason:
		return fmt.Errorf("%w: entry of %d bytes for %q, at most %d", ErrTooLarge, len(value), log, MaxValue-maxReason)
	}
	return nil
}

// checkDisconnect says whether value can be the will for log.
func checkDisconnect(log string, value []byte) error {
	if log == "" {
		return nil
	}
	return checkAppend(log, value)
}

// checkCollect says whether n keys can begin with prefix.
func checkCollect(prefix string, n int) error {
	switch {
	case n < 1 || n > MaxCollect:
		return fmt.Errorf("rendezvous: collect %d keys %q: want 1 to %d", n, prefix, MaxCollect)
	case len(prefix) > MaxKey-numberSize:
		return fmt.Errorf("%w: prefix of %d bytes, at most %d", ErrTooLarge, len(prefix), MaxKey-numberSize)
	}
	return nil
}

// checkPrefix says whether prefix can begin a key. The empty one can.
func checkPrefix(prefix string) error {
	if len(prefix) > MaxKey {
		return fmt.Errorf("%w: prefix of %d bytes, at most %d", ErrTooLarge, len(prefix), MaxKey)
	}
	return nil
}
