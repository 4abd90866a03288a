package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/auth"
)

// openFailFast is like Open but does not wait for an occupied address.
func openFailFast(ctx context.Context, l Launch) (*Handle, error) {
	o := newOpener(l, nil)
	o.client.conflictTimeout = time.Nanosecond
	return o.open(ctx)
}

// stores returns one store address for each URL scheme.
func stores(t *testing.T) map[string]string {
	return map[string]string{"tcp": "tcp://" + freeAddr(t), "file": (&url.URL{Scheme: "file", Path: t.TempDir() + "/a b"}).String()}
}

// launch returns the settings for one rank of a three-rank job.
func launch(store string, rank int) Launch {
	l := Launch{Rank: rank, WorldSize: 3, Store: store, Job: "a"}
	l.Serve = rank == 0 && store[0] == 't'
	return l
}

func TestOpen(t *testing.T) {
	for kind, store := range stores(t) {
		t.Run(kind, func(t *testing.T) {
			for range 3 { // consecutive jobs reuse the address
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
						assert.True(t, m.Embedded && m.Connected())
						put(t, m, fmt.Sprintf("%s/%d", m.Token, rank))
						if rank == 0 {
							assert.NoError(t, awaitKeys(t.Context(), m, string(m.Token)+"/", 3))
						}
						assert.NoError(t, m.Close())
					})
				}
				all.Wait()
			}
		})
	}
}

// A second job at the same address gets an InUseError and does not disturb the first.
func TestStoreInUse(t *testing.T) {
	for kind, store := range stores(t) {
		t.Run(kind, func(t *testing.T) {
			m, err := Open(t.Context(), launch(store, 0), nil)
			require.NoError(t, err)
			defer m.Close()
			for _, job := range []string{"b", "", "a"} {
				for rank := range 2 {
					if job == "a" && rank > 0 {
						continue // a legitimate member of the first job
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
			_, err = m1.Txn(t.Context(), nil, Put("key", nil, 0))
			assert.NoError(t, err)
			m1.Close()
		})
	}
}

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
							awaitKeys(t.Context(), m, "joined", 1)
						} else {
							m.Txn(t.Context(), nil, Put("joined", nil, 0))
						}
						err = m.Close()
					}
					opened <- err
				}()
			}
			_, err = first.Txn(t.Context(), nil, Put("key", nil, 0))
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
	_, err = s.Txn(t.Context(), nil, Put("key", nil, 0))
	assert.NoError(t, err)
	assert.NoError(t, s.Close())
}

func TestOpenErrors(t *testing.T) {
	taken, _ := serveTest(t, ServerConfig{Token: []byte("right-token-for-tests")})
	_, port, err := net.SplitHostPort(taken.Addr())
	require.NoError(t, err)
	for name, test := range map[string]struct {
		launch Launch
		word   string
	}{
		"no store":     {Launch{WorldSize: 2}, "2 ranks"},
		"bad store":    {Launch{WorldSize: 2, Store: "x"}, "tcp://HOST:PORT"},
		"no etcd":      {Launch{Store: "etcd://a:1,b:2"}, `import _ "github.com/ringo-ccl/ringo/rendezvous/etcd"`},
		"no scheme":    {Launch{Store: "redis://a"}, "RegisterScheme"},
		"credentials":  {Launch{Store: "tcp://user:secret@a:1"}, `"tcp://a:1"`},
		"port taken":   {Launch{WorldSize: 2, Store: "tcp://" + taken.Addr(), Serve: true}, "is in use"},
		"wrong token":  {Launch{Rank: 1, WorldSize: 2, Store: "tcp://" + taken.Addr()}, auth.ErrToken.Error()},
		"no directory": {Launch{WorldSize: 2, Store: "file:///dev/null/x"}, "/dev/null"},
		"another host": {Launch{WorldSize: 2, Store: "tcp://192.0.2.1:" + port, Serve: true, Token: []byte("wrong-token-of-16")}, "is in use"},
	} {
		_, err := openFailFast(t.Context(), test.launch)
		assert.ErrorContains(t, err, test.word, name)
	}
}

// Another user with write access to the directory must not be able to redirect the ranks.
func TestForgedAddressFile(t *testing.T) {
	link, foreign := t.TempDir(), t.TempDir()
	require.NoError(t, os.Symlink("/etc/passwd", filepath.Join(link, addressFileName)))
	dirs := map[string]string{link: "is not a regular file"}
	if os.Geteuid() == 0 { // chown requires root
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

func TestServeOnTheWrongHost(t *testing.T) {
	_, port, err := net.SplitHostPort(freeAddr(t))
	require.NoError(t, err)
	l := Launch{WorldSize: 2, Store: "tcp://192.0.2.1:" + port, Serve: true} // TEST-NET-1
	start := time.Now()
	_, err = Open(t.Context(), l, nil)
	assert.ErrorContains(t, err, "is not an address of this host")
	assert.ErrorContains(t, err, "no store responds there")
	assert.Less(t, time.Since(start), 2*probeTimeout)
	l.Forwarded = true
	m, err := Open(t.Context(), l, nil)
	require.NoError(t, err)
	assert.NoError(t, m.Close())
}

func TestStandaloneSeparatesJobs(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{AnyJob: true})
	open := func(job string) *Handle {
		h, err := Open(t.Context(), Launch{WorldSize: 2, Store: "ringo://" + s.Addr(), Serve: true, Job: job}, nil)
		require.NoError(t, err)
		t.Cleanup(func() { h.Close() })
		assert.False(t, h.IsServer || h.Embedded)
		return h
	}
	a, b := open("a"), open("")
	lease := hold(t, a, time.Minute)
	require.NoError(t, b.Revoke(t.Context(), lease.ID))
	_, err := b.Txn(t.Context(), nil, DeletePrefix(""))
	require.NoError(t, err)
	assert.False(t, held(t, b))
	assert.True(t, held(t, open("a")))
	assert.Equal(t, Stats{Keys: 1, Bytes: 16 + len("held"), Leases: 1, Clients: 3}, s.Stats())
	a.Close()
	eventually(t, func() bool { return s.Stats() == Stats{Clients: 2} })
}

func TestRegisterScheme(t *testing.T) {
	RegisterScheme("test", func(_ context.Context, u *url.URL, l Launch) (Store, error) {
		assert.Equal(t, "a:1,b:2 job", u.Host+" "+l.Job)
		return NewMemory(), nil
	})
	h, err := Open(t.Context(), Launch{Store: "test://a:1,b:2", Job: "job"}, nil)
	require.NoError(t, err)
	assert.True(t, h.Connected() && !h.Embedded)
	assert.NoError(t, h.Close())
}
