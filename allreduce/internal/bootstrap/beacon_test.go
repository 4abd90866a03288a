//go:build unix

package bootstrap

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// TestBeaconReachesAddedRank checks that a rank can probe one whose launch rank is outside its world size.
func TestBeaconReachesAddedRank(t *testing.T) {
	cfg := &Config{BeaconDriver: tcp.New(tcp.Config{Listen: "127.0.0.1"})}
	cfg.Logger = slog.New(slog.DiscardHandler)
	store := rendezvous.NewMemory()
	defer store.Close()

	open := func(rank, worldSize int) membership.Beacon {
		launch := &rendezvous.Launch{Rank: rank, WorldSize: worldSize}
		b := openBeacon(t.Context(), cfg, &rendezvous.Handle{Store: store}, "job", launch)
		require.NotNil(t, b)
		t.Cleanup(func() { assert.NoError(t, b.Close()) })
		return b
	}
	original := open(0, 3)
	added := open(3, 4)

	assert.NoError(t, original.Probe(t.Context(), &membership.Member{LaunchRank: 3, Beacon: added.Addr()}))
	assert.NoError(t, added.Probe(t.Context(), &membership.Member{LaunchRank: 0, Beacon: original.Addr()}))
}
