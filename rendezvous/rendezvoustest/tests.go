package rendezvoustest

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// shortTTL is the TTL in tests that wait for it to pass.
const shortTTL = 400 * time.Millisecond

func putGetDelete(s *suite) {
	a, b := s.client(), s.client()
	for _, key := range []string{"key", "k", "\x00\xff/..\n", strings.Repeat("k", rendezvous.MaxKey)} {
		var last int64
		s.equal("revision of an absent key", s.get(b, key).Revision, last)
		for _, value := range []string{"one", "one", ""} {
			s.write(a, put(key, value))
			kv := s.get(b, key)
			s.equal("Get", []string{kv.Key, string(kv.Value)}, []string{key, value})
			s.equal("revision increases", kv.Revision > last, true)
			last = kv.Revision
		}
	}
	s.write(a, rendezvous.Delete("k"), rendezvous.Delete("absent"))
	s.equal("revision of a deleted key", s.get(b, "k").Revision, int64(0))
	s.wantKeys(b, "ke", "key")
}

func conditions(s *suite) {
	c := s.client()
	s.write(c, put("a", ""))
	r := s.get(c, "a").Revision
	for i, revisions := range [][2]int64{{0, 0}, {r + 1, 0}, {r, r}, {r, 0}} {
		s.wantKeys(c, "", "a")
		conds := []rendezvous.Cond{{Key: "a", Revision: revisions[0]}, {Key: "b", Revision: revisions[1]}}
		ok, err := c.Txn(s.ctx, conds, rendezvous.Delete("a"), put("b", ""), put("c", ""))
		s.check(err)
		s.equal("Txn", ok, i == 3)
	}
	s.wantKeys(c, "", "b", "c")
	s.equal("revisions within a transaction", s.get(c, "b").Revision, s.get(c, "c").Revision)
}

func concurrentSwaps(s *suite) {
	clients := []rendezvous.Store{s.client(), s.client(), s.client()}
	for range 10 {
		conds := []rendezvous.Cond{{Key: "key", Revision: s.get(clients[0], "key").Revision}}
		var winners atomic.Int32
		var all sync.WaitGroup
		for _, c := range slices.Repeat(clients, 3) {
			all.Go(func() {
				ok, err := c.Txn(s.ctx, conds, put("key", ""))
				s.wantError("Txn", err, nil)
				if ok {
					winners.Add(1)
				}
			})
		}
		all.Wait()
		s.equal("winners", winners.Load(), int32(1))
	}
}

func valuesAreCopies(s *suite) {
	c, op := s.client(), put("key", "value")
	_, next := s.watch(c, "")
	s.write(c, op)
	all, _, err := c.List(s.ctx, "")
	s.check(err)
	for _, value := range [][]byte{op.Value, all[0].Value, s.get(c, "key").Value, next().Put[0].Value} {
		clear(value)
	}
	s.equal("value", string(s.get(c, "key").Value), "value")
}

func listAndDeletePrefix(s *suite) {
	c := s.client()
	s.write(c, put("a/2", ""), put("a0", ""), put("a/\xff", ""), put("a/10", ""), put("a", ""))
	s.wantKeys(c, "a/", "a/10", "a/2", "a/\xff")
	s.wantKeys(c, "b")
	s.write(c, rendezvous.DeletePrefix("a/"), rendezvous.Delete("a/2"))
	s.wantKeys(c, "", "a", "a0")
	s.write(c, rendezvous.DeletePrefix(""))
	s.wantKeys(c, "")
}

func limits(s *suite) {
	c, large := s.client(), strings.Repeat("v", rendezvous.MaxValue)
	var many []rendezvous.Op
	for i := range rendezvous.MaxTxnOps + 1 {
		many = append(many, put(strconv.Itoa(i), ""))
	}
	for name, ops := range map[string][]rendezvous.Op{
		"long key":          {put(large[:rendezvous.MaxKey+1], "")},
		"large value":       {put("key", large+"v")},
		"large transaction": {put("a", large), put("b", large)},
		"many operations":   many,
	} {
		_, err := c.Txn(s.ctx, nil, ops...)
		s.wantError(name, err, rendezvous.ErrTooLarge)
	}
	for _, op := range []rendezvous.Op{put("", ""), put("key", ""), rendezvous.DeletePrefix("k")} {
		_, err := c.Txn(s.ctx, nil, op, put("key", ""))
		s.equal("an empty or repeated key is an error", err != nil, true)
	}
	s.wantKeys(c, "")
	s.write(c, many[1:]...)
	s.write(c, put("large/a", large))
	s.write(c, put("large/b", large))
	state, _ := s.watch(c, "large/")
	s.equal("snapshot", state, map[string]string{"large/a": large, "large/b": large})
}

// interrupted checks that a running watch and all later calls return want after interrupt.
func (s *suite) interrupted(ctx context.Context, c rendezvous.Store, interrupt func(), want error) {
	var err error
	for range 2 {
		for _, err = range c.Watch(ctx, "") {
			if err == nil {
				go interrupt()
			}
		}
		s.wantError("Watch", err, want)
	}
	_, err = c.Get(ctx, "key")
	s.wantError("Get", err, want)
	_, _, err = c.List(ctx, "")
	s.wantError("List", err, want)
	_, err = c.Txn(ctx, nil, put("key", ""))
	s.wantError("Txn", err, want)
	_, err = c.Grant(ctx, time.Minute)
	s.wantError("Grant", err, want)
	s.wantError("Revoke", c.Revoke(ctx, 1), want)
}

func callsHonorContext(s *suite) {
	c := s.client()
	ctx, cancel := context.WithCancel(s.ctx)
	s.interrupted(ctx, c, cancel, context.Canceled)
	s.write(c, put("key", ""))
}

func closeFailsCalls(s *suite) {
	c := s.client()
	s.interrupted(s.ctx, c, func() { c.Close() }, rendezvous.ErrClosed)
	s.write(s.client(), put("key", ""))
}

func watchInOrder(s *suite) {
	c := s.client()
	s.write(c, put("w/old", "1"), put("other", ""))
	state, next := s.watch(s.client(), "w/")
	s.equal("snapshot", state, map[string]string{"w/old": "1"})
	s.write(c, put("w/new", "1"), put("other", ""))
	s.write(c, rendezvous.DeletePrefix("w/"))
	s.write(c, put("w/new", "2"))
	for _, want := range []map[string]string{{"w/old": "1", "w/new": "1"}, {}, {"w/new": "2"}} {
		s.equal("update is a snapshot", next().Snapshot, false)
		s.equal("state", state, want)
	}
}

func watchIsAtomic(s *suite) {
	c := s.client()
	state, next := s.watch(s.client(), "")
	for i := range 30 {
		s.write(c, put(strconv.Itoa(i), ""), put("count", strconv.Itoa(i+2)))
	}
	for len(state) < 31 {
		next()
		s.equal("count", state["count"], strconv.Itoa(len(state)))
	}
}

// A watcher that stops reading must not block its client, and must catch up later.
func slowWatcher(s *suite) {
	c := s.client()
	s.write(c, put("old", ""))
	state, next := s.watch(c, "")
	for i := range 12 {
		s.write(c, rendezvous.Put("key", make([]byte, rendezvous.MaxValue), 0))
		if i == 5 {
			s.write(c, rendezvous.Delete("old"))
		}
	}
	s.write(c, put("key", "last"))
	for state["key"] != "last" {
		next()
	}
	s.equal("keys", len(state), 1)
}

func revoke(s *suite) {
	owner, other := s.client(), s.client()
	lease := s.leased(owner, 5*time.Second, "a", "b", "permanent", "moved")
	s.leased(owner, time.Minute, "moved")
	s.write(owner, put("permanent", ""))
	s.equal("lease", s.get(other, "a").Lease, lease.ID)
	_, next := s.watch(other, "")
	for range 2 {
		s.check(other.Revoke(s.ctx, lease.ID))
	}
	s.equal("deleted keys", len(next().Deleted), 2)
	s.awaitExpired(lease)
	_, err := owner.Txn(s.ctx, nil, put("c", ""), rendezvous.Put("a", nil, lease.ID))
	s.wantError("Txn with a revoked lease", err, rendezvous.ErrLeaseExpired)
	s.wantKeys(other, "", "moved", "permanent")
}

func closeRevokes(s *suite) {
	c := s.client()
	lease := s.leased(c, time.Hour, "key")
	_, next := s.watch(s.client(), "")
	s.check(c.Close())
	s.awaitExpired(lease)
	s.equal("deleted keys", next().Deleted, []string{"key"})
}

func leaseOutlivesTTL(s *suite) {
	c := s.client()
	ctx, cancel := context.WithCancel(s.ctx)
	lease, err := c.Grant(ctx, shortTTL)
	cancel()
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
	_, next := s.watch(s.client(), "")
	crasher.Crash()
	s.equal("deleted keys", next().Deleted, []string{"key"})
}
