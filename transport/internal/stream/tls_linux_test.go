package stream

import (
	"bytes"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/transport"
)

// encryptedPair returns the two ends of a TLS session. Their sockets are not connected, so the
// test decides what each one receives.
func encryptedPair(t *testing.T) (a, b *conn) {
	config := auth.Config{Protocol: "test", Token: []byte("a-token-for-these-tests")}
	listener, err := net.Listen("tcp", "127.0.0.1:0") // net.Pipe would block if both sides write at once
	require.NoError(t, err)
	defer listener.Close()
	clientSide, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer clientSide.Close()
	serverSide, err := listener.Accept()
	require.NoError(t, err)
	defer serverSide.Close()

	var server net.Conn
	var serverErr error
	var handshake sync.WaitGroup
	handshake.Go(func() { server, serverErr = auth.Server(serverSide, serverSide, config) })
	client, err := auth.Client(clientSide, config)
	require.NoError(t, err)
	handshake.Wait()
	require.NoError(t, serverErr)

	wrap := func(session net.Conn) *conn {
		tr, c, peerFD := socketPair(t)
		t.Cleanup(func() {
			tr.Close()
			unix.Close(peerFD)
		})
		c.first.takeSession(session)
		return c
	}
	return wrap(client), wrap(server)
}

// TestModifiedRecord checks that sends and receives after a modified record report the
// modification and keep the socket open. Otherwise, a lost peer could become the group's first error.
func TestModifiedRecord(t *testing.T) {
	sender, receiver := encryptedPair(t)
	requireFault := func(c *conn) {
		t.Helper()
		done := make([]transport.Completion, 1)
		_, err := c.t.Poll(done)
		require.NoError(t, err)
		assert.ErrorIs(t, done[0].Err, errModified)
		assert.False(t, c.released(), "the socket was closed")
	}

	// A read that returns data defers its error, so send an intact record first.
	for _, text := range []string{"intact", "modified"} {
		_, err := sender.first.tls.conn.Write([]byte(text))
		require.NoError(t, err)
	}
	records := bytes.Clone(sender.first.tls.out.records.Bytes())
	records[len(records)-1] ^= 1
	receiver.first.tls.in = records
	n, err := receiver.first.tls.read(make([]byte, 100))
	require.NoError(t, err)
	require.Equal(t, len("intact"), n)

	// The receiver's next operation may be a send.
	require.NoError(t, receiver.PostSend(transport.Request{}))
	requireFault(receiver)

	// Its alert reaches the sender if a batch of records was being sent at the time.
	sender.first.tls.in = receiver.first.tls.out.records.Bytes()
	require.NoError(t, sender.PostRecv(transport.Request{}))
	requireFault(sender)
}
