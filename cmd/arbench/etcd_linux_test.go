//go:build !noetcd

package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestEtcd(t *testing.T) {
	testenv.Need(t, "etcd", etcdtest.Available)
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	c, err := etcdtest.Start(ctx, etcdtest.Config{})
	require.NoError(t, err)
	defer c.Close()
	address := "RINGO_STORE=" + c.URL()

	cmd := binary.Command(t, "-np", "2", "-b", "4", "-e", "4")
	cmd.Env = append(cmd.Env, address)
	r := cmdtest.Run(t, cmd)
	assert.Zero(t, r.Status, r.Stderr)
	assert.NotContains(t, r.Stderr, "WARN")
}
