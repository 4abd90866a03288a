//go:build unix

package bootstrap

import (
	"bytes"
	"log/slog"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

func TestBeacon(t *testing.T) {
	drivers := []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.1"})}
	if runtime.GOOS == "linux" {
		drivers = append(drivers, shm.New(shm.Config{}))
	}
	for _, driver := range drivers {
		t.Run(driver.Name(), func(t *testing.T) {
			store := rendezvous.NewMemory()
			defer store.Close()
			open := func(rank int, token string) membership.Beacon {
				cfg := &Config{BeaconDrivers: []transport.Driver{driver}, Token: []byte(token)}
				cfg.Logger = slog.New(slog.DiscardHandler)
				b := openBeacon(t.Context(), cfg, &rdzv.Handle{Store: store}, rank, bytes.ToUpper)
				require.NotNil(t, b)
				return b
			}
			const addedRank = 3000 // which may be outside the caller's world size
			caller, callee, stranger := open(0, "the token of the job"), open(addedRank, "the token of the job"), open(1, "that of another job")
			defer caller.Close()
			defer stranger.Close()
			to := &membership.Member{LaunchRank: addedRank, Beacon: callee.Addr()}
			assert.True(t, caller.Reaches(to))
			assert.False(t, caller.Reaches(&membership.Member{Beacon: "shm:another host|@socket"}))

			for _, size := range []int{0, 100, wire.MaxNotice} {
				response, err := caller.Call(t.Context(), to, bytes.Repeat([]byte("a"), size))
				require.NoError(t, err)
				assert.Equal(t, strings.Repeat("A", size), string(response))
			}
			_, err := caller.Call(t.Context(), to, make([]byte, wire.MaxNotice+1))
			assert.ErrorIs(t, err, transport.ErrInvalid)
			_, err = stranger.Call(t.Context(), to, nil)
			assert.Error(t, err)

			require.NoError(t, callee.Close())
			_, err = caller.Call(t.Context(), to, nil)
			assert.ErrorIs(t, err, transport.ErrPeerClosed)
		})
	}
}
