package rendezvous_test

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

const testToken = "a-token-for-this-test"

// serve starts a server, and gives the test a home directory for the user key.
func serve(t *testing.T, config rendezvous.ServerConfig) (addr string) {
	t.Setenv("HOME", t.TempDir())
	server, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", config)
	require.NoError(t, err)
	t.Cleanup(func() { server.Close() })
	return server.Addr()
}

func dial(t *testing.T, addr string, config rendezvous.ClientConfig) rendezvous.Store {
	t.Helper()
	store, err := rendezvous.Dial(t.Context(), addr, config)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, store.Close()) })

	_, err = store.Get(t.Context(), "key")
	require.NoError(t, err)
	return store
}

func TestDialTakesAddressesOfJoin(t *testing.T) {
	addr := serve(t, rendezvous.ServerConfig{})
	for _, prefix := range []string{"", "ringo://", "tcp://"} {
		dial(t, prefix+addr, rendezvous.ClientConfig{})
	}
}

func TestDialDirectory(t *testing.T) {
	addr := "file:///" + filepath.ToSlash(t.TempDir())
	rank0, err := rdzv.Open(t.Context(), launcher.Launch{Store: addr, WorldSize: 1}, nil)
	require.NoError(t, err)
	t.Cleanup(func() { rank0.Close() })

	store := dial(t, addr, rendezvous.ClientConfig{})
	resolved, err := allreduce.Config{Store: store, WorldSize: 2}.Resolve()
	require.NoError(t, err)
	assert.Equal(t, rank0.Token, resolved.Token)
}

func TestDialRegisteredScheme(t *testing.T) {
	t.Setenv("RINGO_TOKEN", testToken)
	rendezvous.RegisterScheme("dialed", func(_ context.Context, _ *url.URL, c rendezvous.ClientConfig) (rendezvous.Store, error) {
		assert.Equal(t, rendezvous.ClientConfig{Job: "job", Token: []byte(testToken)}, c)
		return rendezvous.NewMemory(), nil
	})
	dial(t, "dialed://a:1", rendezvous.ClientConfig{Job: "job"})

	_, err := rendezvous.Dial(t.Context(), "dialed://a:1", rendezvous.ClientConfig{})
	require.ErrorIs(t, err, rendezvous.ErrDenied)
	assert.ErrorContains(t, err, "set ClientConfig.Job")
}

func TestDialInvalidAddress(t *testing.T) {
	for addr, want := range map[string]string{
		"":                  "want HOST:PORT",
		"127.0.0.1":         "want HOST:PORT",
		"ringo://127.0.0.1": "want ringo://HOST:PORT",
		"other://a:1":       "no store is registered for other://",
	} {
		store, err := rendezvous.Dial(t.Context(), addr, rendezvous.ClientConfig{Insecure: true})
		require.ErrorContains(t, err, want)
		assert.True(t, store == nil, "the interface holds a nil pointer") //nolint:testifylint // Nil would accept that
	}
}

func TestCredentialsFromEnvironment(t *testing.T) {
	withToken := rendezvous.ServerConfig{Token: []byte(testToken)}

	t.Run("token", func(t *testing.T) {
		t.Setenv("RINGO_TOKEN", testToken)
		dial(t, serve(t, withToken), rendezvous.ClientConfig{})
	})
	t.Run("token file", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "token")
		require.NoError(t, os.WriteFile(file, []byte(testToken+"\n"), 0o600))
		t.Setenv("RINGO_TOKEN_FILE", file)
		dial(t, serve(t, withToken), rendezvous.ClientConfig{})
	})
	t.Run("Serve has the same default", func(t *testing.T) {
		t.Setenv("RINGO_TOKEN", testToken)
		t.Setenv("RINGO_JOB", "not the job of this store")
		addr := serve(t, rendezvous.ServerConfig{})
		dial(t, addr, rendezvous.ClientConfig{})
		dial(t, addr, rendezvous.ClientConfig{Token: []byte(testToken)})
	})
	t.Run("fields take precedence", func(t *testing.T) {
		secured := serve(t, withToken)
		open := serve(t, rendezvous.ServerConfig{Insecure: true})
		t.Setenv("RINGO_TOKEN", "another-token-for-this-test")
		dial(t, secured, rendezvous.ClientConfig{Token: []byte(testToken)})
		dial(t, open, rendezvous.ClientConfig{Insecure: true})
	})
	t.Run("another store than the launcher's", func(t *testing.T) {
		addr := serve(t, rendezvous.ServerConfig{})
		t.Setenv("RINGO_TOKEN", launcher.GenerateToken())
		t.Setenv("RINGO_INSECURE", "true")
		dial(t, "ringo://"+addr, rendezvous.ClientConfig{})
	})
	t.Run("the launcher's store", func(t *testing.T) {
		token := launcher.GenerateToken()
		addr := "ringo://" + serve(t, rendezvous.ServerConfig{Token: []byte(token), Job: "job"})
		t.Setenv("RINGO_TOKEN", token)
		t.Setenv("RINGO_JOB", "job")
		t.Setenv("RINGO_STORE", addr)
		dial(t, addr, rendezvous.ClientConfig{})
	})
}

func TestDialWithWrongToken(t *testing.T) {
	addr := serve(t, rendezvous.ServerConfig{})
	t.Setenv("RINGO_TOKEN", testToken)

	_, err := rendezvous.Dial(t.Context(), addr, rendezvous.ClientConfig{})
	require.ErrorIs(t, err, rendezvous.ErrDenied)
	assert.ErrorContains(t, err, "ClientConfig.Token")
}

func TestGroupUsesTokenOfDial(t *testing.T) {
	addr := serve(t, rendezvous.ServerConfig{Token: []byte(testToken)})
	store := dial(t, addr, rendezvous.ClientConfig{Token: []byte(testToken)})

	resolved, err := allreduce.Config{Store: store, WorldSize: 2}.Resolve()
	require.NoError(t, err)
	assert.Equal(t, testToken, string(resolved.Token))
}
