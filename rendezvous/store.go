package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"
)

// Store is a client of a linearizable key-value store with transactions, watches and leases,
// modeled on etcd. Implementations must be safe for concurrent use and must not retain or share
// value slices.
//
// Calls reconnect and retry until their context is done. Their error then wraps the context's error,
// and a write may or may not take effect. The same holds for other failures of the store, such as a full
// disk. Only [ErrLost] and [ErrClosed] are permanent.
type Store interface {
	// Get returns the current value of key. Its Revision is 0 if the key does not exist.
	Get(ctx context.Context, key string) (KeyValue, error)
	// List returns the keys that begin with prefix, sorted, and the revision of this snapshot.
	List(ctx context.Context, prefix string) ([]KeyValue, int64, error)
	// Txn applies ops atomically if all conds hold, and reports whether they did. See CheckTxn for
	// the limits. If an op refers to a lease that has ended, Txn returns ErrLeaseExpired.
	//
	// Because of retries, a transaction may be applied twice, or report failure after taking effect.
	// Callers should use conditions and read the result back.
	Txn(ctx context.Context, conds []Cond, ops ...Op) (ok bool, err error)
	// Watch yields a snapshot of the keys that begin with prefix and then their changes, in order.
	// It resumes after an outage, with a new snapshot if the missed changes are no longer available.
	// Unless the caller stops early, the sequence ends with an error.
	Watch(ctx context.Context, prefix string) iter.Seq2[Update, error]
	// Grant creates a lease and renews it in the background. ctx bounds only the call. ttl must be
	// positive and may be rounded up. Losing the connection does not end a lease.
	Grant(ctx context.Context, ttl time.Duration) (Lease, error)
	// Revoke ends a lease of any client and deletes its keys. It ignores unknown leases.
	Revoke(ctx context.Context, id LeaseID) error
	// InProcess reports whether the store can only have clients in this process, like [Memory]. Ranks
	// that meet through such a store need no key file to authenticate each other.
	InProcess() bool
	// Close revokes this client's leases if the store is reachable, and disconnects. Blocked and
	// subsequent calls return ErrClosed. Close is idempotent.
	Close() error
}

// KeyValue is the state of a key.
type KeyValue struct {
	Key      string
	Value    []byte
	Revision int64   // store revision of the last write; 0 if the key does not exist
	Lease    LeaseID // 0 for a permanent key
}

// Cond holds if Key was last written at Revision or, for Revision 0, does not exist.
type Cond struct {
	Key      string
	Revision int64
}

// OpKind is the type of an [Op].
type OpKind uint8

// The kinds of operations.
const (
	OpPut OpKind = iota
	OpDelete
	OpDeletePrefix
)

// Op is a write in a transaction. Create one with [Put], [Delete] or [DeletePrefix].
type Op struct {
	Kind  OpKind
	Key   string // or prefix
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
func (o Op) covers(key string) bool {
	if o.Kind == OpDeletePrefix {
		return strings.HasPrefix(key, o.Key)
	}
	return o.Key == key
}

// anyCovers reports whether one of ops writes key.
func anyCovers(ops []Op, key string) bool {
	for _, o := range ops {
		if o.covers(key) {
			return true
		}
	}
	return false
}

// Update holds the changes of one or more whole transactions. It mentions each key at most once.
type Update struct {
	Snapshot bool // Put lists all keys and replaces the watcher's state
	Put      []KeyValue
	Deleted  []string
}

// LeaseID identifies a lease. The zero value means no lease.
type LeaseID int64

// Lease ties the lifetime of keys to that of a client.
type Lease struct {
	ID LeaseID
	// Expired is closed when the client stops renewing the lease: it expired or was revoked, the
	// client was closed, or the store was lost or unreachable for the TTL. In the last case the keys
	// may outlive the signal.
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
	// ErrClosed indicates that this client was closed.
	ErrClosed = errors.New("rendezvous store closed")
	// ErrLost is permanent: a store without saved state shut down or its process exited, another store
	// with the same credentials answers at its address, or it dropped this client for violating the protocol.
	ErrLost = errors.New("rendezvous store lost")
	// ErrDenied indicates that the store does not accept this client's credentials, requires a job
	// ID, or forbids the request.
	ErrDenied = errors.New("rendezvous store denied access")
	// ErrUnreachable indicates that a call's context was done while the client was disconnected.
	ErrUnreachable = errors.New("rendezvous store unreachable")
	// ErrLeaseExpired indicates that a transaction refers to a lease that has ended.
	ErrLeaseExpired = errors.New("rendezvous lease expired")
	// ErrTooLarge indicates that a request or the whole store would exceed a size limit.
	ErrTooLarge = errors.New("too large for the rendezvous store")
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
