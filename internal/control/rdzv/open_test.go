package rdzv

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// openFailFast is like Open but does not wait for an occupied address.
func openFailFast(ctx context.Context, l launcher.Launch) (*Handle, error) {
	o := newOpener(l, nil)
	o.client.conflictTimeout = noConflictWait
	return o.open(ctx)
}

// embeddedStores returns an unused address of each kind of embedded store, by URL scheme.
func embeddedStores(t *testing.T) map[string]string {
	dir := url.URL{Scheme: "file", Path: t.TempDir() + "/a b"} // does not exist yet, and needs escaping
	return map[string]string{
		"tcp":  "tcp://" + freeAddr(t),
		"file": dir.String(),
	}
}

const testWorldSize = 3

// launch returns the settings for one rank of a job in which rank 0 runs the store.
func launch(store, job string, rank int) launcher.Launch {
	return launcher.Launch{
		Rank:      rank,
		WorldSize: testWorldSize,
		Store:     store,
		Job:       job,
		Serve:     rank == 0 && strings.HasPrefix(store, "tcp://"),
	}
}

func TestOpen(t *testing.T) {
	for scheme, store := range embeddedStores(t) {
		t.Run(scheme, func(t *testing.T) {
			usesUserKey := scheme != "file"
			for range 3 { // consecutive jobs reuse the address
				var ranks sync.WaitGroup
				for rank := range testWorldSize {
					ranks.Go(func() { runRank(t, launch(store, "a", rank), usesUserKey) })
				}
				ranks.Wait()
			}
		})
	}
}

// runRank opens the store, checks the handle, and closes it. Rank 0 first waits for all ranks.
func runRank(t *testing.T, l launcher.Launch, wantUserKey bool) {
	h, err := Open(t.Context(), l, nil)
	if !assert.NoError(t, err) {
		return
	}
	assert.Equal(t, l.Rank == 0, h.IsServer, "rank %d", l.Rank)
	assert.NotEmpty(t, h.Token)
	userKey, err := auth.CurrentUser().Key()
	assert.NoError(t, err)
	assert.Equal(t, wantUserKey, bytes.Equal(h.Token, userKey), "the user key")
	assert.True(t, h.Embedded)
	assert.True(t, h.Connected())

	// Rank 0 sees all keys only if all ranks have the same token.
	prefix := string(h.Token) + "/"
	put(t, h, fmt.Sprint(prefix, l.Rank))
	if l.Rank == 0 {
		assert.NoError(t, awaitKeys(t.Context(), h, prefix, testWorldSize))
	}
	assert.NoError(t, h.Close())
}

// A second job at the same address gets an InUseError and does not disturb the first.
func TestStoreInUse(t *testing.T) {
	intruders := []struct {
		job  string
		rank int
	}{
		{"b", 0},
		{"b", 1},
		{"", 0},
		{"", 1},
		{"a", 0}, // a second server; the other ranks of job a are legitimate members
	}
	for scheme, store := range embeddedStores(t) {
		t.Run(scheme, func(t *testing.T) {
			server, err := Open(t.Context(), launch(store, "a", 0), nil)
			require.NoError(t, err)
			defer server.Close()

			for _, intruder := range intruders {
				_, err := openFailFast(t.Context(), launch(store, intruder.job, intruder.rank))
				var inUse *InUseError
				require.ErrorAs(t, err, &inUse, "%+v", intruder)
				assert.ErrorIs(t, err, ErrInUse, "%+v", intruder)
				assert.Equal(t, "a", inUse.Job, "%+v", intruder)
				assert.Equal(t, intruder.job, inUse.LocalJob, "%+v", intruder)
				assert.LessOrEqual(t, time.Since(inUse.Since), time.Hour, "%+v", intruder)
				assert.ErrorContains(t, err, `rank 0 (host `)
			}

			member, err := Open(t.Context(), launch(store, "a", 1), nil)
			require.NoError(t, err)
			_, err = member.Txn(t.Context(), nil, Put("key", nil, 0))
			assert.NoError(t, err)
			member.Close()
		})
	}
}

// The message names both problems, so the error matches both.
func TestDirectoryInUseWithAnotherToken(t *testing.T) {
	l := launch(embeddedStores(t)["file"], "a", 0)
	l.Token = []byte(rightToken)
	server, err := Open(t.Context(), l, nil)
	require.NoError(t, err)
	defer server.Close()

	l.Token = []byte(auth.NewToken())
	_, err = openFailFast(t.Context(), l)
	assert.ErrorIs(t, err, ErrInUse)
	assert.ErrorIs(t, err, ErrDenied)
}

func TestOpenWaitsForAnEarlierRun(t *testing.T) {
	for scheme, store := range embeddedStores(t) {
		t.Run(scheme, func(t *testing.T) {
			earlier, err := Open(t.Context(), launch(store, "a", 0), nil)
			require.NoError(t, err)

			// Two ranks of job b start while job a still has the address.
			results := make(chan error, 2)
			for rank := range 2 {
				go func() { results <- meetAndClose(t.Context(), launch(store, "b", rank)) }()
			}
			_, err = earlier.Txn(t.Context(), nil, Put("key", nil, 0))
			require.NoError(t, err)
			earlier.Close()

			assert.NoError(t, <-results)
			assert.NoError(t, <-results)
		})
	}
}

// meetAndClose opens and closes the store. Rank 0 keeps it open until another rank has reached it.
func meetAndClose(ctx context.Context, l launcher.Launch) error {
	h, err := Open(ctx, l, nil)
	if err != nil {
		return err
	}
	if l.Rank == 0 {
		awaitKeys(ctx, h, "joined", 1)
	} else {
		h.Txn(ctx, nil, Put("joined", nil, 0))
	}
	return h.Close()
}

func TestOpenSingleRank(t *testing.T) {
	s, err := Open(t.Context(), launcher.Launch{WorldSize: 1}, nil)
	require.NoError(t, err)
	_, err = s.Txn(t.Context(), nil, Put("key", nil, 0))
	assert.NoError(t, err)
	assert.NoError(t, s.Close())
}

func TestOpenErrors(t *testing.T) {
	taken, _ := serveTest(t, ServerConfig{Token: []byte(rightToken)})
	_, port, err := net.SplitHostPort(taken.Addr())
	require.NoError(t, err)

	for name, test := range map[string]struct {
		launch launcher.Launch
		want   string // part of the error
	}{
		"no store":     {launcher.Launch{WorldSize: 2}, "2 ranks"},
		"bad store":    {launcher.Launch{WorldSize: 2, Store: "x"}, "tcp://HOST:PORT"},
		"no etcd":      {launcher.Launch{Store: "etcd://a:1,b:2"}, `import _ "github.com/ringo-ccl/ringo/rendezvous/etcd"`},
		"no scheme":    {launcher.Launch{Store: "redis://a"}, "RegisterScheme"},
		"credentials":  {launcher.Launch{Store: "tcp://user:secret@a:1"}, `"tcp://a:1"`},
		"port taken":   {launcher.Launch{WorldSize: 2, Store: "tcp://" + taken.Addr(), Serve: true}, "is in use"},
		"wrong token":  {launcher.Launch{Rank: 1, WorldSize: 2, Store: "tcp://" + taken.Addr()}, auth.ErrToken.Error()},
		"no directory": {launcher.Launch{WorldSize: 2, Store: "file:///dev/null/x"}, "/dev/null"},
		"another host": { // the occupied port is reported before the wrong host
			launcher.Launch{WorldSize: 2, Store: "tcp://192.0.2.1:" + port, Serve: true, Token: []byte("wrong-token-of-16")},
			"is in use",
		},
	} {
		_, err := openFailFast(t.Context(), test.launch)
		assert.ErrorContains(t, err, test.want, name)
	}
}

// Another user with write access to the directory must not be able to redirect the ranks.
func TestForgedAddressFile(t *testing.T) {
	assertRejected := func(dir, want string) {
		t.Helper()
		_, err := openFailFast(t.Context(), launcher.Launch{WorldSize: 2, LocalSize: 2, Store: "file://" + dir})
		assert.ErrorContains(t, err, want)
	}

	withSymlink := t.TempDir()
	require.NoError(t, os.Symlink("/etc/passwd", filepath.Join(withSymlink, addressFileName)))
	assertRejected(withSymlink, "is not a regular file")

	withForeignFile := t.TempDir()
	path := filepath.Join(withForeignFile, addressFileName)
	require.NoError(t, os.WriteFile(path, []byte(`{"server":"x"}`), 0o644))
	testenv.Need(t, "root", func() error { return os.Chown(path, 12345, 12345) })
	assertRejected(withForeignFile, "belongs to user 12345")
}

func TestServeOnTheWrongHost(t *testing.T) {
	testenv.Long(t)
	_, port, err := net.SplitHostPort(freeAddr(t))
	require.NoError(t, err)
	l := launcher.Launch{WorldSize: 2, Store: "tcp://192.0.2.1:" + port, Serve: true} // reserved for documentation

	start := time.Now()
	_, err = Open(t.Context(), l, nil)
	assert.ErrorContains(t, err, "is not an address of this host")
	assert.ErrorContains(t, err, "no store responds there")
	assert.Less(t, time.Since(start), testenv.TimeLimit(2*probeTimeout))

	l.Forwarded = true
	h, err := Open(t.Context(), l, nil)
	require.NoError(t, err)
	assert.NoError(t, h.Close())
}

func TestWrongHostIsSilent(t *testing.T) {
	if len(hostinfo.Networks()) == 0 {
		testenv.Missing(t, "network", "this host has no addresses")
	}
	synctest.Test(t, func(t *testing.T) {
		o := newOpener(launcher.Launch{WorldSize: 2}, nil)
		o.client.dial = func(ctx context.Context) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}

		start := time.Now()
		_, err := o.checkAddress(t.Context(), "192.0.2.1", "1", newNetwork(t).server)
		assert.ErrorContains(t, err, "no store responds there")
		assert.ErrorIs(t, err, ErrUnreachable)
		assert.ErrorContains(t, err, "its own RINGO_RANK", "the user may have started rank 0 on two hosts")
		assert.Equal(t, probeTimeout, time.Since(start))
	})
}

func TestStandaloneSeparatesJobs(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{AnyJob: true})
	open := func(job string) *Handle {
		h, err := Open(t.Context(), launcher.Launch{WorldSize: 2, Store: "ringo://" + s.Addr(), Serve: true, Job: job}, nil)
		require.NoError(t, err)
		t.Cleanup(func() { h.Close() })
		assert.False(t, h.IsServer)
		assert.False(t, h.Embedded)
		return h
	}
	a := open("a")
	b := open("b")
	lease := hold(t, a, time.Minute)

	// Another job can neither revoke the lease nor delete or see the key.
	require.NoError(t, b.Revoke(t.Context(), lease.ID))
	_, err := b.Txn(t.Context(), nil, DeletePrefix(""))
	require.NoError(t, err)
	assert.False(t, held(t, b))

	peerOfA := open("a")
	assert.True(t, held(t, peerOfA))
	assert.Equal(t, Stats{Keys: 1, Bytes: namespaceSize + len("held"), Leases: 1, Clients: 3}, s.Stats())

	a.Close()
	eventually(t, func() bool { return s.Stats() == Stats{Clients: 2} })
}

func TestSharedStoresNeedAJobID(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{AnyJob: true})
	RegisterScheme("shared", func(context.Context, *url.URL, ClientConfig) (Store, error) { return NewMemory(), nil })

	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	for _, address := range []string{"ringo://" + s.Addr(), "shared://host:1"} {
		_, err := Open(ctx, launcher.Launch{WorldSize: 2, Store: address}, nil)
		assert.ErrorIs(t, err, ErrDenied, address)
		assert.ErrorContains(t, err, "set RINGO_JOB", address)
	}
}

func TestAuthenticated(t *testing.T) {
	for want, token := range map[bool][]byte{true: []byte(auth.NewToken()), false: nil} {
		server, err := Serve(t.Context(), "127.0.0.1:0", ServerConfig{Token: token, Insecure: true})
		require.NoError(t, err)
		launch := launcher.Launch{Store: "tcp://" + server.Addr(), Rank: 1, WorldSize: 2, Token: token, Insecure: true}
		h, err := Open(t.Context(), launch, nil)
		require.NoError(t, err)

		assert.Equal(t, want, h.Authenticated())
		assert.False(t, (&Handle{Store: struct{ Store }{h}}).Authenticated(), "an unknown kind of store")
		require.NoError(t, h.Close())
		require.NoError(t, server.Close())
	}
}
