package etcd

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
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

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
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

// store implements rendezvous.Store.
type store struct {
	name   string // for errors; contains no credentials
	prefix string
	client *clientv3.Client
	login  login
	dialed bool // Dial has succeeded

	ctx      context.Context // canceled with ErrClosed or ErrLost
	cancel   context.CancelCauseFunc
	revision atomic.Int64 // a recent revision of the cluster
	failing  atomic.Bool  // the latest request or renewal got no answer
	once     sync.Once    // of Close
	renewers sync.WaitGroup

	mu     sync.Mutex
	leases map[rendezvous.LeaseID]context.CancelFunc // stops the renewal
}

// Connected reports whether a member is reachable and the cluster answered the latest request.
func (s *store) Connected() bool {
	return s.ctx.Err() == nil && !s.failing.Load() && s.client.ActiveConnection().GetState() == connectivity.Ready
}

// bind returns a context that also ends with the store. Requests made with it fail on a member that
// has no leader, instead of blocking.
func (s *store) bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	stop := context.AfterFunc(s.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// retry calls attempt until it succeeds, it fails permanently, or ctx is done.
func (s *store) retry(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := s.bind(ctx)
	defer cancel()
	var last error
	for timeout := minAttemptTimeout; ctx.Err() == nil && s.ctx.Err() == nil; sleep.For(ctx, retryDelay) {
		limited, cancel := context.WithTimeout(ctx, timeout)
		err := s.authenticated(limited, attempt)
		timedOut := limited.Err() != nil
		cancel()
		switch {
		case err == nil || !timedOut && !transient(err):
			s.failing.Store(false)
			return s.translate(err)
		case !s.dialed && strings.Contains(err.Error(), "tls: "): // gRPC keeps only the text of dial errors
			return fmt.Errorf("%s: %w; check the options cacert, cert and key", s.name, err)
		case ctx.Err() != nil:
			continue
		case timedOut:
			err = fmt.Errorf("no response within %v", timeout)
			timeout = min(2*timeout, maxAttemptTimeout)
		}
		last = err
		s.failing.Store(true)
	}
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	err := context.Cause(ctx)
	if !errors.Is(err, ctx.Err()) {
		err = fmt.Errorf("%w (%w)", err, ctx.Err())
	}
	if last == nil && s.failing.Load() {
		last = errors.New("no response")
	}
	if last != nil {
		return fmt.Errorf("%w: %w: %s: %w", err, rendezvous.ErrUnreachable, s.name, last)
	}
	return err
}

// transient reports whether a request that failed with err may succeed later or on another member.
func transient(err error) bool {
	if e, ok := errors.AsType[rpctypes.EtcdError](err); ok && e.Code() != codes.Unknown {
		return e.Code() == codes.Unavailable || errors.Is(err, rpctypes.ErrTooManyRequests) || tokenExpired(err)
	}
	// Unknown covers Raft's own errors, such as a proposal dropped during an election.
	st, ok := status.FromError(err)
	retried := []codes.Code{codes.Unavailable, codes.Unknown, codes.Internal, codes.DeadlineExceeded, codes.Canceled}
	return ok && slices.Contains(retried, st.Code())
}

// translate converts a permanent error to those of package rendezvous and adds advice.
func (s *store) translate(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		return rendezvous.ErrLeaseExpired
	case errors.Is(err, rpctypes.ErrNoSpace):
		err = fmt.Errorf("%w: %w; compact and defragment etcd, and set --auto-compaction-retention", rendezvous.ErrTooLarge, err)
	case errors.Is(err, rpctypes.ErrRequestTooLarge), errors.Is(err, rpctypes.ErrTooManyOps):
		err = fmt.Errorf("%w: %w; raise etcd's --max-request-bytes or --max-txn-ops", rendezvous.ErrTooLarge, err)
	case errors.Is(err, rpctypes.ErrPermissionDenied), errors.Is(err, rpctypes.ErrUserEmpty):
		err = fmt.Errorf("%w; connect as a user with read and write access to %s", err, s.prefix)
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

func (s *store) keyValue(kv *mvccpb.KeyValue) rendezvous.KeyValue {
	return rendezvous.KeyValue{
		Key: string(kv.Key[len(s.prefix):]), Value: kv.Value, Revision: kv.ModRevision, Lease: rendezvous.LeaseID(kv.Lease),
	}
}

func (s *store) read(ctx context.Context, key string, opts ...clientv3.OpOption) (kvs []rendezvous.KeyValue, rev int64, err error) {
	before := s.revision.Load()
	var resp *clientv3.GetResponse
	if err := s.retry(ctx, func(ctx context.Context) (err error) {
		resp, err = s.client.Get(ctx, s.prefix+key, opts...)
		return err
	}); err != nil {
		return nil, 0, err
	}
	for _, kv := range resp.Kvs {
		kvs = append(kvs, s.keyValue(kv))
	}
	return kvs, resp.Header.Revision, s.checkRevision(before, resp.Header.Revision)
}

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

func (s *store) List(ctx context.Context, prefix string) ([]rendezvous.KeyValue, int64, error) {
	if err := rendezvous.CheckPrefix(prefix); err != nil {
		return nil, 0, err
	}
	return s.read(ctx, prefix, clientv3.WithPrefix())
}

func (s *store) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	if err := rendezvous.CheckTxn(conds, ops); err != nil {
		return false, err
	}
	var cmps []clientv3.Cmp
	for _, c := range conds {
		cmps = append(cmps, clientv3.Compare(clientv3.ModRevision(s.prefix+c.Key), "=", c.Revision))
	}
	var then []clientv3.Op
	for _, o := range ops {
		switch key := s.prefix + o.Key; o.Kind {
		case rendezvous.OpPut:
			then = append(then, clientv3.OpPut(key, string(o.Value), clientv3.WithLease(clientv3.LeaseID(o.Lease))))
		case rendezvous.OpDelete:
			then = append(then, clientv3.OpDelete(key))
		case rendezvous.OpDeletePrefix:
			then = append(then, clientv3.OpDelete(key, clientv3.WithPrefix()))
		}
	}
	if len(then) == 0 { // without a read, a member would evaluate the conditions on its own, possibly stale, data
		then = append(then, clientv3.OpGet(s.prefix))
	}
	before := s.revision.Load()
	var resp *clientv3.TxnResponse
	err := s.retry(ctx, func(ctx context.Context) (err error) {
		resp, err = s.client.Txn(ctx).If(cmps...).Then(then...).Commit()
		return err
	})
	if err == nil {
		err = s.checkRevision(before, resp.Header.Revision)
	}
	return err == nil && resp.Succeeded, err
}

func (s *store) Watch(ctx context.Context, prefix string) iter.Seq2[rendezvous.Update, error] {
	return func(yield func(rendezvous.Update, error) bool) {
		for s.watch(ctx, prefix, yield) {
			sleep.For(ctx, retryDelay)
		}
	}
}

// watch yields a snapshot and the changes that follow it. It returns true if the watch was interrupted,
// for example by compaction or the loss of the leader, and false if the sequence has ended.
func (s *store) watch(ctx context.Context, prefix string, yield func(rendezvous.Update, error) bool) bool {
	ctx, cancel := s.bind(ctx)
	defer cancel()
	// A shared stream would keep its member and its token, either of which may be the problem.
	w := clientv3.NewWatcher(s.client)
	defer w.Close()
	// Subscribe before reading, because etcd delays a watch that starts in the past by up to 100 ms.
	changes := w.Watch(ctx, s.prefix+prefix, clientv3.WithPrefix())
	kvs, revision, err := s.List(ctx, prefix)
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
		if u := s.merge(resp.Events, revision); len(u.Put)+len(u.Deleted) > 0 && !yield(u, nil) {
			return false
		}
	}
	return true
}

// merge returns the net effect of the events after the given revision.
func (s *store) merge(events []*clientv3.Event, after int64) (u rendezvous.Update) {
	last := map[string]int{}
	for i, e := range events {
		last[string(e.Kv.Key)] = i
	}
	for i, e := range events {
		switch kv := s.keyValue(e.Kv); {
		case kv.Revision <= after || last[string(e.Kv.Key)] != i:
		case e.Type == clientv3.EventTypeDelete:
			u.Deleted = append(u.Deleted, kv.Key)
		default:
			u.Put = append(u.Put, kv)
		}
	}
	return u
}
