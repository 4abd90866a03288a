package rendezvous

import (
	"context"
	"iter"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
)

// Store is a client of a linearizable key-value store with transactions, watches and leases,
// modeled on etcd. Implementations must be safe for concurrent use and must not retain or share
// value slices.
//
// Calls reconnect and retry until their context is done. Their error then wraps the context's error,
// and a write may or may not take effect. The same holds for other failures of the store, such as a full
// disk. Only [ErrLost] and [ErrClosed] are permanent.
//
// A store may have two more methods. Connected() bool reports whether it currently has a connection,
// which is otherwise assumed. Authenticated() bool reports whether only clients with credentials can
// read the keys, which is otherwise assumed only if InProcess returns true.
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
	// Grant creates a lease and renews it in the background. ctx bounds only the call. ttl must be positive and
	// may be rounded up. Losing the connection does not end a lease. An implementation must renew at least every
	// ttl/8 or every 7.5 s, whichever is shorter. With rarer renewals, an outage that the job should survive can
	// expire the lease and evict a rank.
	Grant(ctx context.Context, ttl time.Duration) (Lease, error)
	// Revoke ends a lease of any client and deletes its keys. It ignores unknown leases.
	Revoke(ctx context.Context, id LeaseID) error
	// InProcess reports whether the store can only have clients in this process, like that of
	// NewMemory. Ranks that meet through such a store need no key file to authenticate each other.
	InProcess() bool
	// Close revokes this client's leases if the store is reachable, and disconnects. Blocked and
	// subsequent calls return ErrClosed. Close is idempotent.
	Close() error
}

// The built-in stores are in package rdzv, which cannot import this package because this package imports it.
// The following types are therefore aliases of unnamed types. Package rdzv declares the same aliases, so the
// types are identical in both packages.
//
// With named types, the stores would need their own copies, and every call would have to convert between the
// two. With aliases of types in rdzv, the documentation of this package would not show the fields.

// KeyValue is the state of a key.
type KeyValue = struct {
	Key      string
	Value    []byte
	Revision int64   // store revision of the last write; 0 if the key does not exist
	Lease    LeaseID // 0 for a permanent key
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
	OpPut          OpKind = rdzv.OpPut
	OpDelete       OpKind = rdzv.OpDelete
	OpDeletePrefix OpKind = rdzv.OpDeletePrefix
)

// Op is a write in a transaction. Create one with [Put], [Delete] or [DeletePrefix].
type Op = struct {
	Kind  OpKind
	Key   string // or prefix
	Value []byte
	Lease LeaseID
}

// Put creates or replaces key. Unless lease is 0, the key is deleted when the lease ends.
func Put(key string, value []byte, lease LeaseID) Op { return rdzv.Put(key, value, lease) }

// Delete deletes key if it exists.
func Delete(key string) Op { return rdzv.Delete(key) }

// DeletePrefix deletes all keys that begin with prefix.
func DeletePrefix(prefix string) Op { return rdzv.DeletePrefix(prefix) }

// Update holds the changes of one or more whole transactions. It mentions each key at most once.
type Update = struct {
	Snapshot bool // Put lists all keys and replaces the watcher's state
	Put      []KeyValue
	Deleted  []string
}

// LeaseID identifies a lease. The zero value means no lease.
type LeaseID = int64

// Lease ties the lifetime of keys to that of a client.
type Lease = struct {
	ID LeaseID
	// Expired is closed when the client stops renewing the lease: it expired or was revoked, the
	// client was closed, or the store was lost or unreachable for the TTL. In the last case the keys
	// may outlive the signal.
	Expired <-chan struct{}
}

// Errors returned by stores, [Dial], [Serve] and allreduce.Join, usually wrapped. Test for them with errors.Is.
var (
	// ErrClosed indicates that this client was closed.
	ErrClosed = rdzv.ErrClosed
	// ErrLost is permanent: a store without saved state shut down or its process exited, another store
	// with the same credentials answers at its address, or it dropped this client for violating the protocol.
	ErrLost = rdzv.ErrLost
	// ErrDenied indicates that the store has other credentials or another version than this client,
	// requires a job ID, or forbids the request.
	ErrDenied = rdzv.ErrDenied
	// ErrInUse indicates that another job or program has the store's port or directory, or that another
	// process has joined with the same rank. A rank reports a duplicate only after the peer timeout,
	// in case it replaces a process that has crashed.
	ErrInUse = rdzv.ErrInUse
	// ErrUnreachable indicates that a call's context was done before the client could connect, or while
	// it was disconnected, or that the serving rank has found no store at an address of another host.
	ErrUnreachable = rdzv.ErrUnreachable
	// ErrLeaseExpired indicates that a transaction refers to a lease that has ended.
	ErrLeaseExpired = rdzv.ErrLeaseExpired
	// ErrTooLarge indicates that a request or the whole store would exceed a size limit.
	ErrTooLarge = rdzv.ErrTooLarge
)

// CheckKey verifies that key has 1 to 256 bytes. It is for implementations of [Store].
func CheckKey(key string) error { return rdzv.CheckKey(key) }

// CheckPrefix is like [CheckKey] but accepts the empty string.
func CheckPrefix(prefix string) error { return rdzv.CheckPrefix(prefix) }

// CheckTxn verifies that a transaction is within the limits of all stores: at most 64 conditions and 64
// operations, with values of at most 1 MiB each and 1.25 MiB in total. No key that it puts may be
// written by another of its operations. CheckTxn is for implementations of [Store].
func CheckTxn(conds []Cond, ops []Op) error { return rdzv.CheckTxn(conds, ops) }
