//go:build !noetcd

package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestEtcd replaces rank 0 of a job whose store, an etcd cluster, has just lost its leader.
func TestEtcd(t *testing.T) {
	testenv.Need(t, "etcd", etcdtest.Available)
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	c, err := etcdtest.Start(ctx, etcdtest.Config{})
	require.NoError(t, err)
	defer c.Close()

	leader, err := c.Leader(ctx)
	require.NoError(t, err)
	c.Kill(leader)
	replaceRank0(t, "RINGO_STORE="+c.URL())
}

func TestAutoRankOnEtcd(t *testing.T) {
	testenv.Need(t, "etcd", etcdtest.Available)
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	c, err := etcdtest.Start(ctx, etcdtest.Config{})
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })

	testStarts(t, c.URL())
}
