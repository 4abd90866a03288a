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

	"github.com/ringo-ccl/ringo/internal/control/launcher"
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

			// Two workers reach each other, whichever launch ranks they get after they have opened their beacons.
			worker, other := open(launcher.AutoRank, "the token of the job"), open(launcher.AutoRank, "the token of the job")
			defer other.Close()
			toWorker := &membership.Member{LaunchRank: 7, Beacon: worker.Addr()}
			for _, from := range []membership.Beacon{caller, other} {
				assert.True(t, from.Reaches(toWorker))
				_, err = from.Call(t.Context(), toWorker, nil)
				assert.NoError(t, err)
			}
			require.NoError(t, worker.Close())
			_, err = other.Call(t.Context(), toWorker, nil)
			assert.ErrorContains(t, err, "call rank 7:")

			require.NoError(t, callee.Close())
			_, err = caller.Call(t.Context(), to, nil)
			assert.ErrorIs(t, err, transport.ErrPeerClosed)
		})
	}
}

func FuzzBeaconOf(f *testing.F) {
	for _, addr := range []string{"", "tcp:127.0.0.1:1", "536870912#shm:host|@socket", "-1#tcp:", "shm:a#b|@socket"} {
		f.Add(addr)
	}

	f.Fuzz(func(t *testing.T, published string) {
		rank, addr := beaconOf(&membership.Member{LaunchRank: 3, Beacon: published})
		if addr == published {
			require.Equal(t, 3, rank)
			return
		}
		require.GreaterOrEqual(t, rank, firstAlias)
		require.True(t, strings.HasSuffix(published, aliasSeparator+addr))
	})
}
