package rendezvoustest

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// shortTTL is the TTL in tests that wait for it to pass.
const shortTTL = 400 * time.Millisecond

func putGetDelete(s *suite) {
	writer := s.client()
	reader := s.client()
	binaryKey := "\x00\xff/..\n"
	longestKey := strings.Repeat("k", rdzv.MaxKey)
	for _, key := range []string{"key", "k", binaryKey, longestKey} {
		s.equal("revision of an absent key", s.get(reader, key).Revision, int64(0))

		// Writing the same value again, or an empty one, is a write like any other.
		var previous int64
		for _, value := range []string{"one", "one", ""} {
			s.write(writer, put(key, value))
			kv := s.get(reader, key)
			s.equal("Get", []string{kv.Key, string(kv.Value)}, []string{key, value})
			s.equal("revision increases", kv.Revision > previous, true)
			previous = kv.Revision
		}
	}

	// Delete must not treat "k" as a prefix.
	s.write(writer, rendezvous.Delete("k"), rendezvous.Delete("absent"))
	s.equal("revision of a deleted key", s.get(reader, "k").Revision, int64(0))
	s.wantKeys(reader, "ke", "key")
}

func conditions(s *suite) {
	c := s.client()
	s.write(c, put("a", ""))
	current := s.get(c, "a").Revision

	// Key a exists and key b does not, so only the last pair of conditions holds.
	for _, test := range []struct {
		revisionA, revisionB int64
		want                 bool
	}{
		{0, 0, false},
		{current + 1, 0, false},
		{current, current, false},
		{current, 0, true},
	} {
		s.wantKeys(c, "", "a") // the earlier transactions had no effect
		conds := []rendezvous.Cond{{Key: "a", Revision: test.revisionA}, {Key: "b", Revision: test.revisionB}}
		ok, err := c.Txn(s.ctx, conds, rendezvous.Delete("a"), put("b", ""), put("c", ""))
		s.check(err)
		s.equal("Txn", ok, test.want)
	}

	s.wantKeys(c, "", "b", "c")
	s.equal("revisions within a transaction", s.get(c, "b").Revision, s.get(c, "c").Revision)
}

// Of several concurrent transactions with the same condition, exactly one must succeed.
func concurrentSwaps(s *suite) {
	const (
		rounds         = 10
		callsPerClient = 3
	)
	clients := []rendezvous.Store{s.client(), s.client(), s.client()}
	for range rounds {
		current := s.get(clients[0], "key").Revision
		unchanged := []rendezvous.Cond{{Key: "key", Revision: current}}

		var winners atomic.Int32
		var calls sync.WaitGroup
		for _, c := range slices.Repeat(clients, callsPerClient) {
			calls.Go(func() {
				ok, err := c.Txn(s.ctx, unchanged, put("key", ""))
				s.wantError("Txn", err, nil)
				if ok {
					winners.Add(1)
				}
			})
		}
		calls.Wait()
		s.equal("winners", winners.Load(), int32(1))
	}
}

// Overwriting the slices that a store was given or has returned must not change its data.
func valuesAreCopies(s *suite) {
	c := s.client()
	w := s.watch(c, "")
	op := put("key", "value")
	s.write(c, op)

	listed, _, err := c.List(s.ctx, "")
	s.check(err)
	got := s.get(c, "key")
	watched := w.next()

	clear(op.Value)
	clear(listed[0].Value)
	clear(got.Value)
	clear(watched.Put[0].Value)
	s.equal("value", string(s.get(c, "key").Value), "value")
}

func listAndDeletePrefix(s *suite) {
	// In sorted order, "a" and "a0" enclose the keys that begin with "a/".
	c := s.client()
	s.write(c, put("a/2", ""), put("a0", ""), put("a/\xff", ""), put("a/10", ""), put("a", ""))
	s.wantKeys(c, "a/", "a/10", "a/2", "a/\xff")
	s.wantKeys(c, "b")

	s.write(c, rendezvous.DeletePrefix("a/"), rendezvous.Delete("a/2")) // deletions may overlap
	s.wantKeys(c, "", "a", "a0")

	s.write(c, rendezvous.DeletePrefix(""))
	s.wantKeys(c, "")
}

func limits(s *suite) {
	c := s.client()
	largest := strings.Repeat("v", rdzv.MaxValue)
	var tooMany []rendezvous.Op
	for i := range rdzv.MaxTxnOps + 1 {
		tooMany = append(tooMany, put(strconv.Itoa(i), ""))
	}

	// Invalid transactions fail and have no effect.
	for name, ops := range map[string][]rendezvous.Op{
		"long key":          {put(largest[:rdzv.MaxKey+1], "")},
		"large value":       {put("key", largest+"v")},
		"large transaction": {put("a", largest), put("b", largest)},
		"many operations":   tooMany,
	} {
		_, err := c.Txn(s.ctx, nil, ops...)
		s.wantError(name, err, rendezvous.ErrTooLarge)
	}
	for _, op := range []rendezvous.Op{put("", ""), put("key", ""), rendezvous.DeletePrefix("k")} {
		_, err := c.Txn(s.ctx, nil, op, put("key", ""))
		s.equal("an empty or repeated key is an error", err != nil, true)
	}
	s.wantKeys(c, "")

	// Transactions at the limits succeed, and a snapshot may be larger than any transaction.
	s.write(c, tooMany[1:]...)
	s.write(c, put("large/a", largest))
	s.write(c, put("large/b", largest))
	w := s.watch(c, "large/")
	s.equal("snapshot", w.state, map[string]string{"large/a": largest, "large/b": largest})
}

// interrupted checks that a running watch and all later calls return want after interrupt.
func (s *suite) interrupted(ctx context.Context, c rendezvous.Store, interrupt func(), want error) {
	// The first watch is interrupted after its snapshot. The second starts after the interruption.
	for range 2 {
		var lastErr error
		for _, err := range c.Watch(ctx, "") {
			lastErr = err
			if err == nil {
				go interrupt()
			}
		}
		s.wantError("Watch", lastErr, want)
	}

	_, err := c.Get(ctx, "key")
	s.wantError("Get", err, want)
	_, _, err = c.List(ctx, "")
	s.wantError("List", err, want)
	_, err = c.Txn(ctx, nil, put("key", ""))
	s.wantError("Txn", err, want)
	_, err = c.Grant(ctx, time.Minute)
	s.wantError("Grant", err, want)
	err = c.Revoke(ctx, 1)
	s.wantError("Revoke", err, want)
}

func callsHonorContext(s *suite) {
	c := s.client()
	ctx, cancel := context.WithCancel(s.ctx)
	s.interrupted(ctx, c, cancel, context.Canceled)
	s.write(c, put("key", "")) // the client still works with another context
}

func closeFailsCalls(s *suite) {
	c := s.client()
	s.interrupted(s.ctx, c, func() { c.Close() }, rendezvous.ErrClosed)
	s.write(s.client(), put("key", "")) // the store still works for another client
}

func watchInOrder(s *suite) {
	c := s.client()
	s.write(c, put("w/old", "1"), put("other", ""))
	w := s.watch(s.client(), "w/")
	s.equal("snapshot", w.state, map[string]string{"w/old": "1"})

	// Each transaction changes w/new, so each must arrive as an update of its own.
	s.write(c, put("w/new", "1"), put("other", ""))
	s.write(c, rendezvous.DeletePrefix("w/"))
	s.write(c, put("w/new", "2"))
	for _, want := range []map[string]string{
		{"w/old": "1", "w/new": "1"},
		{},
		{"w/new": "2"},
	} {
		u := w.next()
		s.equal("update is a snapshot", u.Snapshot, false)
		s.equal("state", w.state, want)
	}
}

// Each transaction adds a key and stores the new number of keys, including the count itself. A watcher
// that saw part of a transaction would find the two different.
func watchIsAtomic(s *suite) {
	const added = 30
	c := s.client()
	w := s.watch(s.client(), "")
	for i := range added {
		keys := i + 2
		s.write(c, put(strconv.Itoa(i), ""), put("count", strconv.Itoa(keys)))
	}

	for len(w.state) < added+1 {
		w.next()
		s.equal("count", w.state["count"], strconv.Itoa(len(w.state)))
	}
}

// A watcher that stops reading must not block its client, and must catch up later.
func slowWatcher(s *suite) {
	c := s.client()
	s.write(c, put("old", ""))
	w := s.watch(c, "")

	// The deletion has 6 MiB of changes on either side, which is more than the built-in stores keep
	// for a watcher. It must take effect even if a snapshot replaces it.
	writeLarge := func() {
		for range 6 {
			s.write(c, rendezvous.Put("key", make([]byte, rdzv.MaxValue), 0))
		}
	}
	writeLarge()
	s.write(c, rendezvous.Delete("old"))
	writeLarge()
	s.write(c, put("key", "last"))

	for w.state["key"] != "last" {
		w.next()
	}
	s.equal("keys", len(w.state), 1)
}

func revoke(s *suite) {
	owner := s.client()
	other := s.client()

	// Rewriting a key detaches it from its lease, which leaves a and b.
	lease := s.leased(owner, 5*time.Second, "a", "b", "permanent", "moved")
	s.leased(owner, time.Minute, "moved")
	s.write(owner, put("permanent", ""))
	s.equal("lease", s.get(other, "a").Lease, lease.ID)

	w := s.watch(other, "")
	for range 2 { // the second call is for an unknown lease
		s.check(other.Revoke(s.ctx, lease.ID))
	}
	u := w.next()
	s.equal("deleted keys", len(u.Deleted), 2)
	s.awaitExpired(lease)

	// A transaction that uses the lease fails as a whole.
	_, err := owner.Txn(s.ctx, nil, put("c", ""), rendezvous.Put("a", nil, lease.ID))
	s.wantError("Txn with a revoked lease", err, rendezvous.ErrLeaseExpired)
	s.wantKeys(other, "", "moved", "permanent")
}

func closeRevokes(s *suite) {
	c := s.client()
	lease := s.leased(c, time.Hour, "key")
	w := s.watch(s.client(), "")

	s.check(c.Close())
	s.awaitExpired(lease)
	u := w.next()
	s.equal("deleted keys", u.Deleted, []string{"key"})
}

func leaseOutlivesTTL(s *suite) {
	c := s.client()
	ctx, cancel := context.WithCancel(s.ctx)
	lease, err := c.Grant(ctx, shortTTL)
	cancel() // must not stop the renewals
	s.check(err)

	select {
	case <-lease.Expired:
		s.Fatal("the lease of a healthy client expired")
	case <-time.After(shortTTL * 3 / 2):
	}
	s.write(c, rendezvous.Put("key", nil, lease.ID))
}

func crashEndsLease(s *suite) {
	c := s.client()
	crasher, ok := c.(interface{ Crash() })
	if !ok {
		s.Skip("the client has no Crash method")
	}
	s.leased(c, shortTTL, "key")
	w := s.watch(s.client(), "")

	crasher.Crash()
	u := w.next()
	s.equal("deleted keys", u.Deleted, []string{"key"})
}
