package rendezvous_test

import (
	"context"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

func TestRegisterScheme(t *testing.T) {
	token := []byte("a-token-for-this-test")
	rendezvous.RegisterScheme("Test", func(_ context.Context, u *url.URL, c rendezvous.ClientConfig) (rendezvous.Store, error) {
		assert.Equal(t, "a:1,b:2", u.Host)
		assert.Equal(t, rendezvous.ClientConfig{Job: "job", Token: token}, c)
		return rendezvous.NewMemory(), nil
	})

	h, err := rdzv.Open(t.Context(), launcher.Launch{Store: "test://a:1,b:2", Job: "job", Token: token}, nil)
	require.NoError(t, err)
	assert.True(t, h.Connected())
	assert.False(t, h.Embedded)
	assert.NoError(t, h.Close())
}

func TestServeOnTakenPort(t *testing.T) {
	config := rendezvous.ServerConfig{Insecure: true}
	first, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", config)
	require.NoError(t, err)
	defer first.Close()

	_, err = rendezvous.Serve(t.Context(), first.Addr(), config)
	assert.ErrorIs(t, err, rendezvous.ErrInUse)
}

func TestRegisterSchemeRejectsMisuse(t *testing.T) {
	open := func(context.Context, *url.URL, rendezvous.ClientConfig) (rendezvous.Store, error) {
		return rendezvous.NewMemory(), nil
	}
	for _, scheme := range []string{"", "tcp", "ringo", "File"} {
		assert.Panics(t, func() { rendezvous.RegisterScheme(scheme, open) }, scheme)
	}
	assert.Panics(t, func() { rendezvous.RegisterScheme("other", nil) })
}

func TestSchemeReturnsNoStore(t *testing.T) {
	rendezvous.RegisterScheme("none", func(context.Context, *url.URL, rendezvous.ClientConfig) (rendezvous.Store, error) {
		return nil, nil
	})

	_, err := rdzv.Open(t.Context(), launcher.Launch{Store: "none://a:1", Job: "job", Token: []byte("a-token-for-this-test")}, nil)
	assert.ErrorContains(t, err, "neither a store nor an error")
}
