package statedir

import (
	"bytes"
	"compress/gzip"
	"io"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// openStored opens a copy of the state that "ringo store" wrote at commit f3e36f6f.
func openStored(t *testing.T) *Dir {
	compressed, err := gzip.NewReader(bytes.NewReader(storedtest.Read(t, "store-1.db.gz")))
	require.NoError(t, err)
	database, err := io.ReadAll(compressed)
	require.NoError(t, err)

	dir, err := Open(filepath.Dir(storedtest.TempFile(t, "store.db", database)))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, dir.Close()) })
	return dir
}

func TestStoredState(t *testing.T) {
	ctx := t.Context()
	token := []byte("secret-token-for-tests")
	state, err := rdzv.LoadState(openStored(t))
	require.NoError(t, err)
	server, err := rdzv.Serve(ctx, "127.0.0.1:0", rdzv.ServerConfig{Token: token, AnyJob: true, State: state})
	require.NoError(t, err)
	defer server.Close()
	client, err := rendezvous.Dial(ctx, server.Addr(), rendezvous.ClientConfig{Token: token, Job: "train"})
	require.NoError(t, err)
	defer client.Close()

	const lease = 5064792049514166239
	keys, revision, err := client.List(ctx, "")
	require.NoError(t, err)
	assert.EqualValues(t, 6, revision)
	assert.Equal(t, []rendezvous.KeyValue{
		{Key: "binary", Value: []byte{0, 1, 255}, Revision: 2},
		{Key: "empty", Value: []byte{}, Revision: 5},
		{Key: "leased", Value: []byte("rank 0"), Revision: 4, Lease: lease},
	}, keys)

	// The lease still belongs to the job, and still holds its key.
	require.NoError(t, client.Revoke(ctx, lease))
	remaining, _, err := client.List(ctx, "")
	require.NoError(t, err)
	assert.Equal(t, keys[:2], remaining)
}

func TestNewerState(t *testing.T) {
	dir := openStored(t)
	require.NoError(t, dir.Save(map[string][]byte{"format": []byte("2")}))

	_, err := rdzv.LoadState(dir)
	assert.ErrorContains(t, err, `its format is "2", want "1"; use the release that wrote it`)
}
