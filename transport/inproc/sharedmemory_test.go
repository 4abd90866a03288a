package inproc_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// foreignAllocation imitates an allocation of another kind of transport.
type foreignAllocation struct {
	transport.Allocation
	revoked bool
}

func (a foreignAllocation) Revoked() bool { return a.revoked }

func TestShare(t *testing.T) {
	first := open(t, inproc.Config{}, 1)[0].(*inproc.Transport)
	a, err := first.Alloc(2)
	require.NoError(t, err)
	require.NoError(t, first.Close())

	trs := open(t, inproc.Config{}, 2)
	owner, peer := trs[0].(*inproc.Transport), trs[1].(*inproc.Transport)
	defer owner.Close()
	defer peer.Close()
	for i, a := range []transport.Allocation{a, foreignAllocation{Allocation: a}} {
		r, err := owner.Share(a)
		require.NoError(t, err)
		addr, _ := owner.Address(r, i)
		v, err := peer.View(0, addr, 1)
		require.NoError(t, err)
		v.Bytes()[0] = 7
		require.NoError(t, r.Close())
	}
	assert.Equal(t, []byte{7, 7}, a.Memory().Bytes())
	_, err = owner.Share(foreignAllocation{Allocation: a, revoked: true})
	assert.ErrorIs(t, err, transport.ErrNotSupported)
	require.NoError(t, a.Close())
	assert.ErrorIs(t, a.Close(), transport.ErrClosed)
}
