package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/auth"
)

// openFailFast is Open without patience for others.
func openFailFast(ctx context.Context, l Launch) (*Handle, error) {
	o := newOpener(l, nil)
	o.client.conflictTimeout = time.Nanosecond
	return o.open(ctx)
}

// stores are the two kinds of places where processes meet.
func stores(t *testing.T) map[string]string {
	return map[string]string{"tcp": "tcp://" + freeAddr(t), "file": fileAddress(t.TempDir() + "/a b")}
}

// launch is rank of a job of 3.
func launch(store string, rank int) Launch {
	l := Launch{Rank: rank, WorldSize: 3, Store: store, Job: "a"}
	l.Serve = rank == 0 && store[0] == 't'
	return l
}

func TestOpen(t *testing.T) {
	for kind, store := range stores(t) {
		t.Run(kind, func(t *testing.T) {
			for range 3 { // one job after the other
				var all sync.WaitGroup
				for rank := range 3 {
					all.Go(func() {
						m, err := Open(t.Context(), launch(store, rank), nil)
						if err != nil {
							t.Error(err)
							return
						}
						assert.Equal(t, rank == 0, m.IsServer, "rank %d", rank)
						assert.Equal(t, kind == "file", len(m.Token) > 0, "a token")
						_, err = m.PutEphemeral(t.Context(), fmt.Sprint("rank/", rank), m.Token)
						assert.NoError(t, err)
						tokens, err := m.Collect(t.Context(), "rank/", 3)
						if assert.NoError(t, err) {
							assert.Equal(t, tokens[0], tokens[rank])
						}
						for _, all := range []string{"met/", "left/"} { // who leaves takes its rank/ along, and rank 0 the store
							_, err = m.Put(t.Context(), fmt.Sprint(all, rank), nil)
							assert.NoError(t, err)
							if all == "met/" || rank == 0 {
								_, err = m.Collect(t.Context(), all, 3)
								assert.NoError(t, err)
							}
						}
						assert.NoError(t, m.Close())
					})
				}
				all.Wait()
			}
		})
	}
}

// A server that retires keeps its clients. Who comes belongs to the next, which may begin at once.
func TestStopAccepting(t *testing.T) {
	for kind, store := range stores(t) {
		t.Run(kind, func(t *testing.T) {
			first, err := Open(t.Context(), launch(store, 0), nil)
			require.NoError(t, err)
			_, err = first.Put(t.Context(), "job", []byte("first"))
			require.NoError(t, err)
			first.StopAccepting()
			second, err := Open(t.Context(), launch(store, 0), nil)
			require.NoError(t, err)
			defer second.Close()
			_, err = second.Put(t.Context(), "job", []byte("second"))
			require.NoError(t, err)
			late, err := Open(t.Context(), launch(store, 1), nil)
			require.NoError(t, err)
			defer late.Close()
			for want, m := range map[string]*Handle{"first": first, "second": late} {
				stored, err := m.Get(t.Context(), "job")
				assert.NoError(t, err)
				assert.Equal(t, want, string(stored))
			}
			assert.NoError(t, first.Close())
		})
	}
}

// Two jobs at one place: the first goes on, and the second is told who is there.
func TestStoreInUse(t *testing.T) {
	for kind, store := range stores(t) {
		t.Run(kind, func(t *testing.T) {
			m, err := Open(t.Context(), launch(store, 0), nil)
			require.NoError(t, err)
			defer m.Close()
			for _, job := range []string{"b", "", "a"} {
				for rank := range 2 {
					if job == "a" && rank > 0 {
						continue // it belongs there
					}
					l := launch(store, rank)
					l.Job = job
					_, err := openFailFast(t.Context(), l)
					var other *InUseError
					if !errors.As(err, &other) || other.Job != "a" || other.LocalJob != job || time.Since(other.Since) > time.Hour {
						t.Errorf("job %q, rank %d: %v", job, rank, err)
					}
					assert.ErrorContains(t, err, `rank 0 (host `)
				}
			}
			m1, err := Open(t.Context(), launch(store, 1), nil)
			require.NoError(t, err)
			_, err = m1.Put(t.Context(), "key", nil)
			assert.NoError(t, err)
			m1.Close()
		})
	}
}

// An earlier run that is ending leaves its place to the next.
func TestOpenWaitsForAnEarlierRun(t *testing.T) {
	for kind, store := range stores(t) {
		t.Run(kind, func(t *testing.T) {
			first, err := Open(t.Context(), launch(store, 0), nil)
			require.NoError(t, err)
			opened := make(chan error, 2)
			for rank := range 2 {
				l := launch(store, rank)
				l.Job = "b"
				go func() {
					m, err := Open(t.Context(), l, nil)
					if err == nil {
						if rank == 0 {
							m.Get(t.Context(), "met")
						} else {
							m.Put(t.Context(), "met", nil)
						}
						err = m.Close()
					}
					opened <- err
				}()
			}
			_, err = first.Put(t.Context(), "key", nil)
			require.NoError(t, err)
			first.Close()
			assert.NoError(t, <-opened)
			assert.NoError(t, <-opened)
		})
	}
}

func TestOpenSingleRank(t *testing.T) {
	s, err := Open(t.Context(), Launch{WorldSize: 1}, nil)
	require.NoError(t, err)
	_, err = s.Put(t.Context(), "key", nil)
	assert.NoError(t, err)
	assert.NoError(t, s.Close())
}

func TestOpenErrors(t *testing.T) {
	taken, _ := serveTest(t, ServerConfig{Token: []byte("t")})
	_, port, err := net.SplitHostPort(taken.Addr())
	require.NoError(t, err)
	for name, test := range map[string]struct {
		launch Launch
		word   string
	}{
		"no store":     {Launch{WorldSize: 2}, "2 ranks"},
		"bad store":    {Launch{WorldSize: 2, Store: "x"}, "tcp://HOST:PORT"},
		"port taken":   {Launch{WorldSize: 2, Store: "tcp://" + taken.Addr(), Serve: true}, "is taken"},
		"wrong token":  {Launch{Rank: 1, WorldSize: 2, Store: "tcp://" + taken.Addr()}, auth.ErrToken.Error()},
		"no directory": {Launch{WorldSize: 2, Store: "file:///dev/null/x"}, "/dev/null"},
		"another host": {Launch{WorldSize: 2, Store: "tcp://192.0.2.1:" + port, Serve: true, Token: []byte("x")}, "taken"},
	} {
		_, err := openFailFast(t.Context(), test.launch)
		assert.ErrorContains(t, err, test.word, name)
	}
}

// TestForgedAddressFile: in a directory where others write, nobody can lead the ranks to another file or store.
func TestForgedAddressFile(t *testing.T) {
	link, foreign := t.TempDir(), t.TempDir()
	require.NoError(t, os.Symlink("/etc/passwd", filepath.Join(link, addressFileName)))
	dirs := map[string]string{link: "is no regular file"}
	if os.Geteuid() == 0 { // who may give files away
		path := filepath.Join(foreign, addressFileName)
		require.NoError(t, os.WriteFile(path, []byte(`{"server":"x"}`), 0o644))
		require.NoError(t, os.Chown(path, 12345, 12345))
		dirs[foreign] = "belongs to user 12345"
	}
	for dir, word := range dirs {
		_, err := openFailFast(t.Context(), Launch{WorldSize: 2, LocalSize: 2, Store: "file://" + dir})
		assert.ErrorContains(t, err, word)
	}
}

// The store's address is another host's.
func TestServeOnTheWrongHost(t *testing.T) {
	_, port, err := net.SplitHostPort(freeAddr(t))
	require.NoError(t, err)
	l := Launch{WorldSize: 2, Store: "tcp://192.0.2.1:" + port, Serve: true} // an address that nobody has
	start := time.Now()
	_, err = Open(t.Context(), l, nil)
	assert.ErrorContains(t, err, "that is not this host")
	assert.ErrorContains(t, err, "nobody answers there")
	assert.Less(t, time.Since(start), 2*probeTimeout)
	l.Forwarded = true
	m, err := Open(t.Context(), l, nil)
	require.NoError(t, err)
	assert.NoError(t, m.Close())
}
