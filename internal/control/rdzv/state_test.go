//nolint:forbidigo // time.Sleep advances virtual time in synctest bubbles
package rdzv

import (
	"context"
	"iter"
	"maps"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fakeStorage is a Storage in memory.
type fakeStorage struct {
	mu      sync.Mutex
	records map[string][]byte
	delay   time.Duration // of a save
	err     error         // of a save
	saves   int
}

func newFakeStorage() *fakeStorage { return &fakeStorage{records: make(map[string][]byte)} }

func (f *fakeStorage) Load() (map[string][]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.records), nil
}

func (f *fakeStorage) Save(changes map[string][]byte) error {
	f.mu.Lock()
	delay := f.delay
	f.mu.Unlock()
	time.Sleep(delay)

	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}
	f.saves++
	maps.Copy(f.records, changes)
	maps.DeleteFunc(f.records, func(_ string, value []byte) bool { return value == nil })
	return nil
}

func (f *fakeStorage) behave(delay time.Duration, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.delay = delay
	f.err = err
}

// afterCrash returns what a restart would find if the server crashed now.
func (f *fakeStorage) afterCrash() *fakeStorage {
	records, _ := f.Load()
	return &fakeStorage{records: records}
}

// restart stops the server, and starts one with storage after the given time.
func (n *network) restart(storage Storage, after time.Duration) {
	n.down.Store(true)
	synctest.Wait() // for connections that are being made
	n.server.Close()
	time.Sleep(after)

	state, err := LoadState(storage)
	require.NoError(n.t, err)
	n.serve(ServerConfig{State: state})
	n.down.Store(false)
}

func TestRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		storage := newFakeStorage()
		n := newNetwork(t)
		n.restart(storage, 0)
		c := n.dial()
		lease := hold(t, c, testTTL)

		dead := n.dial()
		deadLease, err := dead.Grant(t.Context(), testTTL)
		require.NoError(t, err)
		_, err = dead.Txn(t.Context(), nil, Put("dead", []byte("value"), deadLease.ID), Put("deleted", nil, 0))
		require.NoError(t, err)
		_, err = dead.Txn(t.Context(), nil, Delete("deleted"))
		require.NoError(t, err)
		dead.Crash()

		before, revision, err := c.List(t.Context(), "")
		require.NoError(t, err)
		next, stop := iter.Pull2(c.Watch(t.Context(), "dead"))
		defer stop()
		next() // the snapshot

		n.restart(storage, testTTL/2)
		restarted := time.Now()
		after, revisionAfter, err := c.List(t.Context(), "")
		require.NoError(t, err)
		assert.Equal(t, before, after)
		assert.Equal(t, revision, revisionAfter)

		// The watch resumes, and only the lease without a client expires, after its full TTL.
		u, err, _ := next()
		require.NoError(t, err)
		assert.Equal(t, []string{"dead"}, u.Deleted)
		assert.InDelta(t, testTTL, time.Since(restarted), float64(time.Millisecond))
		time.Sleep(2 * testTTL)
		assert.False(t, isDone(lease.Expired))

		n.restart(storage, 0)
		assert.Equal(t, Stats{Keys: 1, Bytes: len("held"), Leases: 1}, n.server.table.stats())

		n.restart(newFakeStorage(), 0)
		_, err = c.Get(t.Context(), "held")
		assert.ErrorIs(t, err, ErrLost)
	})
}

// Whatever a client has seen must survive a crash, and concurrent writes must share their saves.
func TestOnlySavedChangesAreVisible(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		storage := newFakeStorage()
		n := newNetwork(t)
		n.restart(storage, 0)
		c := n.dial()
		lease := hold(t, c, testTTL)
		storage.behave(2*testTTL, nil) // renewals must not wait for this

		assertSaved := func(kvs ...KeyValue) {
			records := storage.afterCrash().records
			for _, kv := range kvs {
				assert.Contains(t, records, keyRecordPrefix+kv.Key)
			}
		}

		const writers = 200
		var all sync.WaitGroup
		for i := range writers {
			all.Go(func() {
				key := "w/" + strconv.Itoa(i)
				put(t, c, key)
				assertSaved(KeyValue{Key: key})
			})
		}
		synctest.Wait()
		all.Go(func() {
			kvs, _, err := c.List(t.Context(), "w/")
			assert.NoError(t, err)
			assertSaved(kvs...)
		})
		for u, err := range c.Watch(t.Context(), "w/") {
			require.NoError(t, err)
			require.NotEmpty(t, u.Put)
			assertSaved(u.Put...)
			break
		}
		all.Wait()

		assert.Less(t, storage.saves, 10)
		assert.False(t, isDone(lease.Expired))
		storage.behave(0, nil)
	})
}

func TestFullDiskIsTemporary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		storage := newFakeStorage()
		n := newNetwork(t)
		n.restart(storage, 0)
		c := n.dial()
		lease := hold(t, c, testTTL)

		storage.behave(0, syscall.ENOSPC)
		for _, key := range []string{"first", "refused"} {
			_, err := c.Txn(t.Context(), nil, Put(key, nil, 0))
			assert.ErrorContains(t, err, syscall.ENOSPC.Error())
			assert.NotErrorIs(t, err, ErrLost)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*testTTL)
		defer cancel()
		assert.ErrorIs(t, awaitKeys(ctx, c, "first", 1), context.DeadlineExceeded)

		storage.behave(0, nil)
		require.NoError(t, awaitKeys(t.Context(), c, "first", 1))
		put(t, c, "last")

		n.restart(storage.afterCrash(), 0)
		assert.Equal(t, 3, n.server.Stats().Keys)
		assert.False(t, isDone(lease.Expired))
	})
}

func TestMalformedState(t *testing.T) {
	orphan := &entry{KeyValue: KeyValue{Revision: firstRevision, Lease: 7}}
	for want, change := range map[string]map[string][]byte{
		"format is":     {formatRecord: []byte("0")},
		"is missing":    {serverRecord: nil},
		"is malformed":  {keyRecordPrefix + "key": {1}},
		"unknown lease": {keyRecordPrefix + "key": orphan.record()},
	} {
		storage := newFakeStorage()
		_, err := LoadState(storage)
		require.NoError(t, err)
		require.NoError(t, storage.Save(change))

		_, err = LoadState(storage)
		assert.ErrorContains(t, err, want)
	}
}

func TestEmptySince(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		start := time.Now()
		time.Sleep(time.Minute)
		assert.WithinDuration(t, start, n.dial().EmptySince(), time.Millisecond, "without a state")

		storage := newFakeStorage()
		n.restart(storage, 0)
		assert.WithinDuration(t, time.Now(), n.dial().EmptySince(), time.Millisecond, "with a new state")

		n.restart(storage, 0)
		assert.Zero(t, n.dial().EmptySince(), "with a restored state")
	})
}

func TestDialSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		c := n.dial()
		_, err := c.DialSuccessor(t.Context())
		require.ErrorContains(t, err, "has not been replaced")

		n.restart(newFakeStorage(), time.Second)
		successor, err := c.DialSuccessor(t.Context())
		require.NoError(t, err)
		defer successor.Close()
		_, err = successor.Get(t.Context(), "key")
		assert.NoError(t, err)
	})
}
