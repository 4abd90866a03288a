package inproc_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// foreignAllocation imitates an allocation of another kind of transport.
type foreignAllocation struct {
	extension.Allocation
	revoked bool
}

func (a foreignAllocation) Revoked() bool { return a.revoked }

// TestShare checks that an allocation outlives its transport and can be shared through another one.
func TestShare(t *testing.T) {
	allocator := open(t, inproc.Config{}, 1)[0].(extension.Local)
	allocation, err := allocator.Alloc(2)
	require.NoError(t, err)
	require.NoError(t, allocator.Close())

	transports := open(t, inproc.Config{}, 2)
	owner := transports[0].(extension.Local)
	peer := transports[1].(extension.Local)
	defer owner.Close()
	defer peer.Close()

	// The peer writes byte 0 through the allocation itself, and byte 1 through a foreign one.
	for off, shared := range []extension.Allocation{allocation, foreignAllocation{Allocation: allocation}} {
		region, err := owner.Share(shared)
		require.NoError(t, err)
		addr, _ := owner.Address(region, off)

		view, err := peer.View(0, addr, 1)
		require.NoError(t, err)
		view.Bytes()[0] = 7
		require.NoError(t, region.Close())
	}
	assert.Equal(t, []byte{7, 7}, allocation.Memory().Bytes())

	_, err = owner.Share(foreignAllocation{Allocation: allocation, revoked: true})
	assert.ErrorIs(t, err, transport.ErrNotSupported)

	require.NoError(t, allocation.Close())
	assert.ErrorIs(t, allocation.Close(), transport.ErrClosed)
}
