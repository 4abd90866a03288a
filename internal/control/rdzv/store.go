package rdzv

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"
)

// Package rendezvous documents the types and errors of this file. It declares identical types, so values
// pass between the packages without conversion, and it does not compile if the two differ.

// Store is identical to rendezvous.Store, which gives the contract.
type Store interface {
	Get(ctx context.Context, key string) (KeyValue, error)
	List(ctx context.Context, prefix string) ([]KeyValue, int64, error)
	Txn(ctx context.Context, conds []Cond, ops ...Op) (ok bool, err error)
	Watch(ctx context.Context, prefix string) iter.Seq2[Update, error]
	Grant(ctx context.Context, ttl time.Duration) (Lease, error)
	Revoke(ctx context.Context, id LeaseID) error
	InProcess() bool
	Close() error
}

// KeyValue is the state of a key.
type KeyValue = struct {
	Key      string
	Value    []byte
	Revision int64
	Lease    LeaseID
}

// Cond holds if Key was last written at Revision or, for Revision 0, does not exist.
type Cond = struct {
	Key      string
	Revision int64
}

// OpKind is the type of an [Op].
type OpKind = uint8

// The kinds of operations.
const (
	OpPut OpKind = iota
	OpDelete
	OpDeletePrefix
)

// Op is a write in a transaction. Create one with [Put], [Delete] or [DeletePrefix].
type Op = struct {
	Kind  OpKind
	Key   string
	Value []byte
	Lease LeaseID
}

// Put creates or replaces key. Unless lease is 0, the key is deleted when the lease ends.
func Put(key string, value []byte, lease LeaseID) Op {
	return Op{Kind: OpPut, Key: key, Value: value, Lease: lease}
}

// Delete deletes key if it exists.
func Delete(key string) Op { return Op{Kind: OpDelete, Key: key} }

// DeletePrefix deletes all keys that begin with prefix.
func DeletePrefix(prefix string) Op { return Op{Kind: OpDeletePrefix, Key: prefix} }

// covers reports whether o writes key.
func covers(o Op, key string) bool {
	if o.Kind == OpDeletePrefix {
		return strings.HasPrefix(key, o.Key)
	}
	return o.Key == key
}

// anyCovers reports whether one of ops writes key.
func anyCovers(ops []Op, key string) bool {
	for _, o := range ops {
		if covers(o, key) {
			return true
		}
	}
	return false
}

// Update holds the changes of one or more whole transactions. It mentions each key at most once.
type Update = struct {
	Snapshot bool
	Put      []KeyValue
	Deleted  []string
}

// LeaseID identifies a lease. The zero value means no lease.
type LeaseID = int64

// Lease ties the lifetime of keys to that of a client.
type Lease = struct {
	ID      LeaseID
	Expired <-chan struct{}
}

// Size limits common to all stores.
const (
	// MaxKey is the maximum key length in bytes.
	MaxKey = 256
	// MaxValue is the maximum value length in bytes (1 MiB).
	MaxValue = 1 << 20
	// MaxTxnOps is the maximum number of conditions, and of operations, in a transaction.
	MaxTxnOps = 64
	// MaxTxnBytes is the maximum total length of the values in a transaction (1.25 MiB).
	MaxTxnBytes = MaxValue + MaxValue/4
	// MaxStored is the capacity of a Memory store or a Server for keys and values (64 MiB).
	MaxStored = 64 << 20
)

// Errors returned by stores, usually wrapped. Test for them with errors.Is.
var (
	ErrClosed       = errors.New("rendezvous store closed")
	ErrLost         = errors.New("rendezvous store lost")
	ErrDenied       = errors.New("rendezvous store denied access")
	ErrInUse        = errors.New("rendezvous address or rank in use")
	ErrUnreachable  = errors.New("rendezvous store unreachable")
	ErrLeaseExpired = errors.New("rendezvous lease expired")
	ErrTooLarge     = errors.New("too large for the rendezvous store")
)

// CheckKey verifies that key has 1 to [MaxKey] bytes. It is for implementations of [Store].
func CheckKey(key string) error {
	if key == "" {
		return errors.New("rendezvous: key must not be empty")
	}
	return CheckPrefix(key)
}

// CheckPrefix is like [CheckKey] but accepts the empty string.
func CheckPrefix(prefix string) error {
	if len(prefix) > MaxKey {
		return fmt.Errorf("%w: key of %d bytes, want at most %d", ErrTooLarge, len(prefix), MaxKey)
	}
	return nil
}

// CheckTxn verifies that a transaction is within the size limits and that no key it puts is written
// by another of its operations. It is for implementations of [Store].
func CheckTxn(conds []Cond, ops []Op) error {
	if len(conds) > MaxTxnOps || len(ops) > MaxTxnOps {
		return fmt.Errorf("%w: %d conditions and %d operations, want at most %d of each",
			ErrTooLarge, len(conds), len(ops), MaxTxnOps)
	}
	for _, c := range conds {
		if err := CheckKey(c.Key); err != nil {
			return err
		}
	}

	size := 0
	for i, o := range ops {
		if err := checkOp(o); err != nil {
			return err
		}

		size += len(o.Value)
		if size > MaxTxnBytes {
			return fmt.Errorf("%w: transaction of at least %d bytes, want at most %d", ErrTooLarge, size, MaxTxnBytes)
		}

		if o.Kind != OpPut {
			continue // deletions may overlap
		}
		if anyCovers(ops[:i], o.Key) || anyCovers(ops[i+1:], o.Key) {
			return fmt.Errorf("rendezvous: transaction writes %q twice", o.Key)
		}
	}
	return nil
}

func checkOp(o Op) error {
	deletesAll := o.Kind == OpDeletePrefix && o.Key == ""
	if !deletesAll {
		if err := CheckKey(o.Key); err != nil {
			return err
		}
	}
	if o.Kind > OpDeletePrefix {
		return fmt.Errorf("rendezvous: unknown operation %d on %q", o.Kind, o.Key)
	}
	if len(o.Value) > MaxValue {
		return fmt.Errorf("%w: value of %d bytes for %q, want at most %d", ErrTooLarge, len(o.Value), o.Key, MaxValue)
	}
	return nil
}
