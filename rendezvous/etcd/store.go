package etcd

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/ringo-ccl/ringo/rendezvous"
)

const (
	// retryDelay is the pause after a failed attempt.
	retryDelay = 100 * time.Millisecond
	// An attempt that times out is repeated on the next member with twice the time, within these
	// bounds. etcd itself takes 7 s to give up on a request that was forwarded to a dead leader.
	minAttemptTimeout = 2 * time.Second
	maxAttemptTimeout = 16 * time.Second
)

// store implements rendezvous.Store. gRPC maintains the connections, so the store only tracks whether
// the cluster answers:
//
//	              an attempt fails transiently or times out
//	--> answering -----------------------------------------> failing
//	              <-----------------------------------------
//	                     an attempt gets an answer
//
//	either --the cluster's revision goes back (checkRevision)--> lost
//	either --Close---------------------------------------------> closed
//
// Calls (retry) and renewals (renew) make the first two transitions. Lost and closed are final.
type store struct {
	name    string // for errors; contains no credentials
	prefix  string
	members int // number of endpoints
	client  *clientv3.Client
	login   login
	dialed  bool // Dial has succeeded; constant once the store is shared

	ctx       context.Context // canceled with ErrClosed or ErrLost
	cancel    context.CancelCauseFunc
	revision  atomic.Int64 // a recent revision of the cluster
	failing   atomic.Bool  // the latest request or renewal got no answer
	closeOnce sync.Once
	renewers  sync.WaitGroup

	mu     sync.Mutex                                // never held during a request
	leases map[rendezvous.LeaseID]context.CancelFunc // stops the renewal
}

// Connected reports whether a member is reachable and the cluster answered the latest request.
func (s *store) Connected() bool {
	if s.ctx.Err() != nil || s.failing.Load() {
		return false
	}
	return s.client.ActiveConnection().GetState() == connectivity.Ready
}

// ClientForTest returns the etcd client, for the tests in the directory test.
func (s *store) ClientForTest() *clientv3.Client { return s.client }

// bind returns a context that also ends with the store. Requests made with it fail on a member that
// has no leader, instead of blocking.
func (s *store) bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	unregister := context.AfterFunc(s.ctx, cancel)
	return ctx, func() {
		unregister()
		cancel()
	}
}

// retry calls attempt until it succeeds, the cluster refuses it, or ctx is done.
func (s *store) retry(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := s.bind(ctx)
	defer cancel()

	var lastErr error
	timeout := minAttemptTimeout
	for ctx.Err() == nil && s.ctx.Err() == nil { // s.ctx cancels ctx only after a delay
		attemptCtx, cancelAttempt := context.WithTimeout(ctx, timeout)
		err := s.authenticated(attemptCtx, attempt)
		timedOut := attemptCtx.Err() != nil
		cancelAttempt()

		retryable := err != nil && (timedOut || transient(err))
		if !retryable {
			s.failing.Store(false)
			return s.translate(err)
		}
		if !s.dialed && isTLSError(err) {
			return fmt.Errorf("%s: %w: %w; check the options cacert, cert and key", s.name, rendezvous.ErrDenied, err)
		}
		if ctx.Err() != nil {
			break // an attempt that was cut short says nothing about the cluster
		}

		lastErr = err
		if timedOut {
			lastErr = fmt.Errorf("no response within %v", timeout)
			timeout = min(2*timeout, maxAttemptTimeout)
		}
		s.failing.Store(true)
		sleep(ctx, retryDelay)
	}
	return s.interruptedError(ctx, lastErr)
}

// sleep waits until d has passed or ctx is done.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// interruptedError returns the error of a call that ended with ctx or with the store. lastErr is that
// of its last complete attempt, or nil.
func (s *store) interruptedError(ctx context.Context, lastErr error) error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}

	err := context.Cause(ctx)
	if !errors.Is(err, ctx.Err()) {
		err = fmt.Errorf("%w (%w)", err, ctx.Err())
	}

	if lastErr == nil {
		if s.dialed && !s.failing.Load() {
			return err
		}
		lastErr = errors.New("no response") // to Dial, another call or a renewal
	}
	return fmt.Errorf("%w: %w: %s: %w", err, rendezvous.ErrUnreachable, s.name, lastErr)
}

// transient reports whether a request that failed with err may succeed later or on another member.
func transient(err error) bool {
	if e, ok := errors.AsType[rpctypes.EtcdError](err); ok && e.Code() != codes.Unknown {
		return e.Code() == codes.Unavailable || errors.Is(err, rpctypes.ErrTooManyRequests) || tokenExpired(err)
	}

	st, isGRPC := status.FromError(err)
	if !isGRPC {
		return false
	}
	switch st.Code() {
	case codes.Unavailable, codes.Internal, codes.DeadlineExceeded, codes.Canceled:
		return true
	case codes.Unknown: // covers Raft's own errors, such as a proposal dropped during an election
		return true
	}
	return false
}

// isTLSError reports whether a TLS handshake failed. gRPC keeps only the text of dial errors.
func isTLSError(err error) bool {
	return strings.Contains(err.Error(), "tls: ")
}

// translate converts an answer of the cluster to the errors of package rendezvous and adds advice. None
// of them stops the store, because an operator can clear an alarm or restore a permission.
func (s *store) translate(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		return rendezvous.ErrLeaseExpired
	case errors.Is(err, rpctypes.ErrNoSpace):
		err = fmt.Errorf("%w; compact and defragment etcd, disarm the alarm, and set --auto-compaction-retention", err)
	case errors.Is(err, rpctypes.ErrRequestTooLarge), errors.Is(err, rpctypes.ErrTooManyOps):
		err = fmt.Errorf("%w: %w; raise etcd's --max-request-bytes or --max-txn-ops", rendezvous.ErrTooLarge, err)
	case errors.Is(err, rpctypes.ErrPermissionDenied), errors.Is(err, rpctypes.ErrUserEmpty):
		err = fmt.Errorf("%w: %w; connect as a user with read and write access to %s", rendezvous.ErrDenied, err, s.prefix)
	case errors.Is(err, rpctypes.ErrAuthFailed), errors.Is(err, rpctypes.ErrUserNotFound):
		err = fmt.Errorf("%w: %w; check the user and the password in RINGO_STORE", rendezvous.ErrDenied, err)
	}
	return fmt.Errorf("%s: %w", s.name, err)
}

// checkRevision fails the store if a linearizable request saw an older revision than was known before
// it began.
func (s *store) checkRevision(before, now int64) error {
	if now < before {
		s.cancel(fmt.Errorf("%w: %s went back from revision %d to %d; it was wiped or restored from a backup",
			rendezvous.ErrLost, s.name, before, now))
		return context.Cause(s.ctx)
	}
	s.revision.Store(now)
	return nil
}

// keyValue converts kv and removes the store's prefix.
func (s *store) keyValue(kv *mvccpb.KeyValue) rendezvous.KeyValue {
	return rendezvous.KeyValue{
		Key:      string(kv.Key[len(s.prefix):]),
		Value:    kv.Value,
		Revision: kv.ModRevision,
		Lease:    rendezvous.LeaseID(kv.Lease),
	}
}

// read returns the keys that key and opts select, and the revision of this snapshot.
func (s *store) read(ctx context.Context, key string, opts ...clientv3.OpOption) ([]rendezvous.KeyValue, int64, error) {
	before := s.revision.Load()
	var resp *clientv3.GetResponse
	err := s.retry(ctx, func(ctx context.Context) error {
		var err error
		resp, err = s.client.Get(ctx, s.prefix+key, opts...)
		return err
	})
	if err != nil {
		return nil, 0, err
	}

	var kvs []rendezvous.KeyValue
	for _, kv := range resp.Kvs {
		kvs = append(kvs, s.keyValue(kv))
	}
	err = s.checkRevision(before, resp.Header.Revision)
	return kvs, resp.Header.Revision, err
}

func (s *store) InProcess() bool { return false }

// Authenticated is optional for a [rendezvous.Store]. etcd issues a token only if it requires one. A
// client certificate proves nothing, because a client cannot tell whether it is required.
func (s *store) Authenticated() bool {
	token, _ := s.login.token.Load().(string)
	return token != ""
}

// Get implements [rendezvous.Store].
func (s *store) Get(ctx context.Context, key string) (rendezvous.KeyValue, error) {
	if err := rendezvous.CheckKey(key); err != nil {
		return rendezvous.KeyValue{}, err
	}
	kvs, _, err := s.read(ctx, key)
	if err != nil || len(kvs) == 0 {
		return rendezvous.KeyValue{Key: key}, err
	}
	return kvs[0], nil
}

// List implements [rendezvous.Store].
func (s *store) List(ctx context.Context, prefix string) ([]rendezvous.KeyValue, int64, error) {
	if err := rendezvous.CheckPrefix(prefix); err != nil {
		return nil, 0, err
	}
	return s.read(ctx, prefix, clientv3.WithPrefix())
}

// Txn implements [rendezvous.Store].
func (s *store) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	if err := rendezvous.CheckTxn(conds, ops); err != nil {
		return false, err
	}

	var comparisons []clientv3.Cmp
	for _, c := range conds {
		lastWrite := clientv3.ModRevision(s.prefix + c.Key) // 0 if the key does not exist
		comparisons = append(comparisons, clientv3.Compare(lastWrite, "=", c.Revision))
	}
	then := s.convertOps(ops)
	if len(then) == 0 {
		// Without a read, a member would evaluate the conditions on its own, possibly stale, data.
		then = append(then, clientv3.OpGet(s.prefix))
	}

	before := s.revision.Load()
	var resp *clientv3.TxnResponse
	err := s.retry(ctx, func(ctx context.Context) error {
		var err error
		resp, err = s.client.Txn(ctx).If(comparisons...).Then(then...).Commit()
		return err
	})
	if err != nil {
		return false, err
	}
	if err := s.checkRevision(before, resp.Header.Revision); err != nil {
		return false, err
	}
	return resp.Succeeded, nil
}

func (s *store) convertOps(ops []rendezvous.Op) []clientv3.Op {
	var converted []clientv3.Op
	for _, o := range ops {
		key := s.prefix + o.Key
		switch o.Kind {
		case rendezvous.OpPut:
			lease := clientv3.WithLease(clientv3.LeaseID(o.Lease))
			converted = append(converted, clientv3.OpPut(key, string(o.Value), lease))
		case rendezvous.OpDelete:
			converted = append(converted, clientv3.OpDelete(key))
		case rendezvous.OpDeletePrefix:
			converted = append(converted, clientv3.OpDelete(key, clientv3.WithPrefix()))
		}
	}
	return converted
}

// Watch implements [rendezvous.Store]. It starts over with a new snapshot after every interruption:
//
//	--> subscribe --> list ----------> yield the snapshot, then changes --the caller stops--> end
//	        ^          |                              |
//	        |          +--fails--> yield the error    | the stream breaks
//	        +-------------------- pause <-------------+
//
// If ctx is done or the store has stopped, the stream breaks and the next List reports the reason.
func (s *store) Watch(ctx context.Context, prefix string) iter.Seq2[rendezvous.Update, error] {
	return func(yield func(rendezvous.Update, error) bool) {
		for {
			if interrupted := s.watchOnce(ctx, prefix, yield); !interrupted {
				return
			}
			sleep(ctx, retryDelay)
		}
	}
}

// watchOnce yields a snapshot and the changes that follow it. It returns true if the watch was
// interrupted, for example by compaction or the loss of the leader, and false if the sequence has ended.
func (s *store) watchOnce(ctx context.Context, prefix string, yield func(rendezvous.Update, error) bool) (interrupted bool) {
	ctx, cancel := s.bind(ctx)
	defer cancel()

	// A shared stream would keep its member and its token, either of which may be the problem.
	watcher := clientv3.NewWatcher(s.client)
	defer watcher.Close()

	// Subscribe before reading, because etcd delays a watch that starts in the past by up to 100 ms.
	changes := watcher.Watch(ctx, s.prefix+prefix, clientv3.WithPrefix())
	kvs, snapshotRevision, err := s.List(ctx, prefix)
	if err != nil {
		yield(rendezvous.Update{}, err)
		return false
	}
	if !yield(rendezvous.Update{Snapshot: true, Put: kvs}, nil) {
		return false
	}

	for resp := range changes {
		if resp.Err() != nil {
			break
		}
		u := s.merge(resp.Events, snapshotRevision)
		if len(u.Put) == 0 && len(u.Deleted) == 0 {
			continue // the snapshot included these events
		}
		if !yield(u, nil) {
			return false
		}
	}
	return true
}

// merge returns the net effect of the events after the given revision.
func (s *store) merge(events []*clientv3.Event, after int64) rendezvous.Update {
	lastEvent := map[string]int{} // index by key
	for i, e := range events {
		lastEvent[string(e.Kv.Key)] = i
	}

	var u rendezvous.Update
	for i, e := range events {
		superseded := lastEvent[string(e.Kv.Key)] != i
		if superseded || e.Kv.ModRevision <= after {
			continue
		}

		kv := s.keyValue(e.Kv)
		if e.Type == clientv3.EventTypeDelete {
			u.Deleted = append(u.Deleted, kv.Key)
		} else {
			u.Put = append(u.Put, kv)
		}
	}
	return u
}
