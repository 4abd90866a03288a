package auth

// These tests try a value just inside and just outside the limits that SECURITY.md promises.

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func handshakeError(t *testing.T, c Config) error {
	client, server := handshake(t, c, c)
	return errors.Join(client.err, server.err)
}

func TestCertificateIsValidUntilItExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lifetime = time.Minute
		issue := testenv.NewAuthority(t)
		c := Config{Protocol: protocol, TLS: issue(lifetime)}

		<-time.After(lifetime - time.Second)
		assert.NoError(t, handshakeError(t, c))
		<-time.After(2 * time.Second)
		assert.ErrorContains(t, handshakeError(t, c), "certificate has expired")

		// The next connection reads the files again.
		renewed := issue(lifetime)
		require.NoError(t, os.Rename(renewed.Cert, c.TLS.Cert))
		require.NoError(t, os.Rename(renewed.Key, c.TLS.Key))
		assert.NoError(t, handshakeError(t, c))
	})
}

func TestCertificateNeedsBothUsages(t *testing.T) {
	const client, server = x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth
	issue := testenv.NewAuthority(t)

	assert.NoError(t, handshakeError(t, Config{Protocol: protocol, TLS: issue(time.Hour, client, server)}))
	for _, usage := range []x509.ExtKeyUsage{client, server} {
		files := issue(time.Hour, usage)
		assert.ErrorIs(t, Check(nil, files), ErrCertificate)
		assert.ErrorContains(t, handshakeError(t, Config{Protocol: protocol, TLS: files}), "incompatible key usage")
	}
}

func TestOnlyTLS13IsAccepted(t *testing.T) {
	c := withToken("secret")
	handshakeUpTo := func(version uint16) error {
		client, server := socketPair(t)
		done := make(chan error)
		go func() { done <- runServer(server) }()
		defer func() {
			client.Close()
			<-done
		}()

		require.NoError(t, c.hello().write(client))
		_, err := readHello(client)
		require.NoError(t, err)

		config, err := c.tlsConfig()
		require.NoError(t, err)
		config.MinVersion = tls.VersionTLS12
		config.MaxVersion = version
		return tls.Client(client, config).Handshake()
	}

	assert.NoError(t, handshakeUpTo(tls.VersionTLS13))
	assert.ErrorContains(t, handshakeUpTo(tls.VersionTLS12), "protocol version not supported")
}

// fullRecord is the most data in a TLS record, in bytes.
const fullRecord = 16 << 10

// RFC 8446 recommends at most 2^24.5 full records for a key. That amounts to 390 GB only if the records are full.
func TestKeyExchangeAndRecordSize(t *testing.T) {
	const overhead = 5 + 1 + 16 // the header, the content type and the tag of a record

	client, server := handshake(t, withToken("secret"), withToken("secret"))
	require.NoError(t, errors.Join(client.err, server.err))
	conn := client.secured.(*Conn)
	assert.Equal(t, tls.X25519, conn.ConnectionState().CurveID)

	for length, records := range map[int]int{fullRecord: 1, fullRecord + 1: 2} {
		var sent bytes.Buffer
		conn.Redirect(&sent)
		_, err := conn.Write(make([]byte, length))
		require.NoError(t, err)
		assert.Equal(t, length+records*overhead, sent.Len())
	}
}

// A stranger can make a server buffer one handshake message. Its first one may have 64 KiB.
func TestHandshakeMessageIsLimited(t *testing.T) {
	announce := func(length int) error {
		var sent bytes.Buffer
		c := withToken("secret")
		require.NoError(t, c.hello().write(&sent))

		recordHeader := []byte{22, 3, 1, 0, 4}                                          // a handshake record of 4 bytes
		messageHeader := []byte{1, byte(length >> 16), byte(length >> 8), byte(length)} // a ClientHello
		sent.Write(slices.Concat(recordHeader, messageHeader))

		_, server := socketPair(t)
		stream := struct {
			io.Reader
			io.Writer
		}{&sent, io.Discard}
		return runServer(&carrier{Conn: server, rw: stream})
	}

	assert.ErrorIs(t, announce(64<<10), io.EOF, "the server must wait for the message")
	assert.ErrorContains(t, announce(64<<10+1), "exceeds maximum")
}
