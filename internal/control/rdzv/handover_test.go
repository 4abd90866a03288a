package rdzv

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// openVolunteers opens an embedded store for n ranks. Each holds the key "rank/N" under a lease.
func openVolunteers(t *testing.T, store string, n int) ([]*Handle, logLines) {
	lines := newLogLines()
	var handles []*Handle
	for rank := range n {
		h, err := Open(t.Context(), launch(store, "a", rank), lines.logger())
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, h.Close()) })
		h.Store.(*client).Volunteer(func() bool { return true })

		lease, err := h.Grant(t.Context(), time.Minute)
		require.NoError(t, err)
		_, err = h.Txn(t.Context(), nil, Put(fmt.Sprint("rank/", rank), nil, lease.ID))
		require.NoError(t, err)
		handles = append(handles, h)
	}
	return handles, lines
}

// The store moves three times, while a client that does not volunteer keeps writing.
func TestHandover(t *testing.T) {
	for scheme, store := range embeddedStores(t) {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			handles, lines := openVolunteers(t, store, 5)
			writer := handles[4]
			writer.Store.(*client).Volunteer(nil)
			writes := 0
			stop := make(chan struct{})
			var writing sync.WaitGroup
			writing.Go(func() {
				for ; !isDone(stop) && !t.Failed(); writes++ {
					put(t, writer, fmt.Sprint("write/", writes))
				}
			})

			for range 3 {
				i := slices.IndexFunc(handles, (*Handle).Serves)
				require.NoError(t, handles[i].Close())
				handles = slices.Delete(handles, i, i+1)
				for _, h := range handles {
					keys, _, err := h.List(t.Context(), "rank/")
					require.NoError(t, err)
					assert.Len(t, keys, len(handles))
				}
			}
			close(stop)
			writing.Wait()
			keys, _, err := writer.List(t.Context(), "write/")
			require.NoError(t, err)
			assert.Len(t, keys, writes)

			// The address is free for the next run, and the store ends with its last volunteer.
			openVolunteers(t, store, 2)
			require.NoError(t, handles[0].Close())
			assert.ErrorIs(t, awaitKeys(t.Context(), writer, "never", 1), ErrLost)
			for rank := range 5 {
				assert.False(t, writer.Store.(*client).MovedTo(rank), "an orderly end is nobody's failure")
			}
			assert.Empty(t, lines)
		})
	}
}

// Each successor closes as soon as it has the state, possibly before the others know of it.
func TestSuccessorClosesAtOnce(t *testing.T) {
	t.Parallel()
	handles, lines := openVolunteers(t, "tcp://"+freeAddr(t), 5)
	last := handles[4]
	var closing sync.WaitGroup
	for _, h := range handles[:4] {
		closing.Go(func() {
			e := &h.Store.(*client).embedding
			assert.Eventually(t, func() bool {
				e.mu.Lock()
				defer e.mu.Unlock()
				return e.server != nil || last.Serves()
			}, waitLimit, 100*time.Microsecond)
			assert.NoError(t, h.Close())
		})
	}
	closing.Wait()

	put(t, last, "done")
	assert.True(t, last.Serves())
	assert.Empty(t, lines)
}

func TestHandoverDespiteSilentClient(t *testing.T) {
	t.Parallel()
	handles, _ := openVolunteers(t, "tcp://"+freeAddr(t), 3)
	ctx, cancel := context.WithCancel(t.Context())
	handles[2].Store.(*client).Volunteer(func() bool {
		assert.Eventually(t, func() bool { return len(handles[0].server.survey().volunteers) == 1 }, waitLimit, time.Millisecond)
		cancel()
		<-t.Context().Done()
		return false
	})

	require.NoError(t, handles[0].CloseContext(ctx))
	put(t, handles[2], "done")
}

func TestHandoverWaitsForFirstVolunteer(t *testing.T) {
	t.Parallel()
	handles, _ := openVolunteers(t, "tcp://"+freeAddr(t), 2)
	handles[1].Store.(*client).Volunteer(func() bool {
		<-time.After(2 * departureGap)
		return true
	})

	expired, cancel := context.WithCancel(t.Context())
	cancel()
	handles[0].Store.(*client).revokeLeases()
	assert.Len(t, handles[0].server.awaitVolunteers(expired), 1)
}

// On another host, only the sockets show that a successor has exited.
func TestSuccessorStopsListening(t *testing.T) {
	t.Parallel()
	handles, _ := openVolunteers(t, "tcp://"+freeAddr(t), 2)
	require.NoError(t, handles[0].Close())
	put(t, handles[1], "arrived")

	c := handles[1].Store.(*client)
	require.True(t, c.Serves())
	server := c.embedding.server
	server.mu.Lock()
	for conn, sess := range server.sessions { // without a last frame
		if sess != nil {
			conn = sess.socket
		}
		conn.Close()
	}
	server.table.close()
	server.mu.Unlock()
	require.NoError(t, server.Close())
	assert.ErrorIs(t, awaitKeys(t.Context(), c, "never", 1), ErrLost)
	assert.True(t, c.MovedTo(1), "the successor is to blame")
	assert.False(t, c.MovedTo(0))
}

func TestSuccessorCannotListen(t *testing.T) {
	t.Parallel()
	handles, lines := openVolunteers(t, "tcp://"+freeAddr(t), 2)
	e := &handles[1].Store.(*client).embedding
	e.mu.Lock()
	e.launch.Network = "no-such-nic"
	e.mu.Unlock()

	require.NoError(t, handles[0].Close())
	lines.next(t, "cannot hand over", "rank 1", "no-such-nic")
	assert.ErrorIs(t, awaitKeys(t.Context(), handles[1], "never", 1), ErrLost)
}

// A state that decodes must be safe to serve.
func FuzzDecodeState(f *testing.F) {
	f.Add(appendNumber(appendNumber(nil, 7), int64(time.Hour)), int64(7), int64(3))
	f.Fuzz(func(_ *testing.T, leases []byte, lease, revision int64) {
		e := &entry{KeyValue: KeyValue{Key: "k", Lease: LeaseID(lease), Revision: 2}}
		state, err := decodeState(response{entries: []*entry{e}, frame: frame{number: revision, value: leases}})
		if err == nil {
			table := newTable()
			table.restore(state)
			table.freeze()
		}
	})
}
