//go:build unix

package tcp_test

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

func TestCall(t *testing.T) {
	open := func(job uint64, rank int) extension.TCP {
		tr, err := tcp.New(tcp.Config{Listen: "127.0.0.1"}).Open(t.Context(), transport.Identity{Job: job, Rank: rank, WorldSize: 3})
		require.NoError(t, err)
		t.Cleanup(func() { tr.Close() })
		return tr.(extension.TCP)
	}
	const job = 0xca11
	callee, caller, closed := open(job, 0), open(job, 1), open(job, 2)
	listener, err := callee.Listen(t.Context())
	require.NoError(t, err)
	call := func(from extension.TCP, size int) error {
		response, err := from.Call(t.Context(), listener.Addr(), 0, bytes.Repeat([]byte("a"), size))
		assert.True(t, err != nil || bytes.Equal(response, bytes.Repeat([]byte("A"), size)), "wrong response")
		return err
	}

	assert.NoError(t, call(caller, 0), "without a handler")
	callee.OnCall(bytes.ToUpper)
	assert.NoError(t, call(caller, wire.MaxNotice))
	assert.ErrorIs(t, call(caller, wire.MaxNotice+1), transport.ErrInvalid)
	assert.Error(t, call(open(job+1, 1), 1), "from another job")

	closed.Close()
	assert.ErrorIs(t, call(closed, 1), transport.ErrClosed)
	callee.Close()
	assert.ErrorIs(t, call(caller, 1), transport.ErrPeerClosed)
}
