package auth

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const protocol = "ringo test v1"

func withToken(token string) Config { return Config{Protocol: protocol, Token: []byte(token)} }

// A side is the outcome of one side of a handshake.
type side struct {
	secured net.Conn
	err     error
	sent    bytes.Buffer
}

func (s *side) encrypted() bool {
	_, ok := s.secured.(*Conn)
	return ok
}

// record returns nc with its output copied to s.sent.
func (s *side) record(nc net.Conn) net.Conn {
	tee := struct {
		io.Reader
		io.Writer
	}{nc, io.MultiWriter(nc, &s.sent)}
	return &carrier{Conn: nc, rw: tee}
}

func socketPair(t testing.TB) (client, server net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()

	client, err = net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	server, err = l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() {
		client.Close()
		server.Close()
	})
	return client, server
}

// handshake runs both sides over a new connection.
func handshake(t testing.TB, clientConfig, serverConfig Config) (client, server *side) {
	client, server = new(side), new(side)
	clientConn, serverConn := socketPair(t)

	var wg sync.WaitGroup
	wg.Go(func() {
		server.secured, server.err = Server(server.record(serverConn), serverConn, serverConfig)
	})
	client.secured, client.err = Client(client.record(clientConn), clientConfig)
	wg.Wait()
	return client, server
}

func runServer(peer net.Conn) error {
	_, err := Server(peer, peer, withToken("secret"))
	return err
}

func runClient(peer net.Conn) error {
	_, err := Client(peer, withToken("secret"))
	return err
}

// Encryption ends only if both sides ask for that.
func TestEncryption(t *testing.T) {
	for _, test := range []struct {
		clientPath, serverPath string
		encrypted              bool
	}{
		{"", "", true},
		{"a", "", true},
		{"", "a", true},
		{"a", "b", true},
		{"a", "a", false},
	} {
		clientConfig := withToken("secret")
		clientConfig.TrustedPath = test.clientPath
		serverConfig := withToken("secret")
		serverConfig.TrustedPath = test.serverPath
		client, server := handshake(t, clientConfig, serverConfig)
		require.NoError(t, errors.Join(client.err, server.err))
		assert.Equal(t, test.encrypted, client.encrypted(), test)

		server.secured.Write([]byte("payload"))
		server.secured.Close()
		got, err := io.ReadAll(client.secured)
		assert.NoError(t, err)
		assert.Equal(t, "payload", string(got))

		payloadVisible := strings.Contains(server.sent.String(), "payload")
		assert.Equal(t, !test.encrypted, payloadVisible, test)
		assert.NotContains(t, client.sent.String()+server.sent.String(), "secret")
	}
}

func TestWrongTokenFailsBothSides(t *testing.T) {
	for _, pair := range [][2]string{{"a", "b"}, {"", "b"}, {"a", ""}} {
		client, server := handshake(t, withToken(pair[0]), withToken(pair[1]))
		assert.ErrorIs(t, client.err, ErrToken, pair)
		assert.ErrorIs(t, server.err, ErrToken, pair)
	}
}

func TestReplayIsRejected(t *testing.T) {
	client, server := handshake(t, withToken("secret"), withToken("secret"))
	assert.ErrorContains(t, runServer(&scriptedPeer{Reader: &client.sent}), "replayed or modified")
	assert.ErrorContains(t, runClient(&scriptedPeer{Reader: &server.sent}), "TLS handshake")
}

// TestImpostors runs both sides against a peer that accepts anything.
func TestImpostors(t *testing.T) {
	other, err := new(withToken("other")).tlsConfig()
	require.NoError(t, err)

	for name, test := range map[string]struct {
		forge func(*tls.Config)
		want  string
	}{
		"own key": {
			forge: func(c *tls.Config) { c.Certificates = other.Certificates },
			want:  "different job token",
		},
		"copied certificate": {
			forge: func(c *tls.Config) { c.Certificates[0].PrivateKey = other.Certificates[0].PrivateKey },
			want:  "invalid signature",
		},
		"TLS 1.2": {
			forge: func(c *tls.Config) { c.MinVersion, c.MaxVersion = tls.VersionTLS12, tls.VersionTLS12 },
			want:  "version",
		},
	} {
		assert.ErrorContains(t, runClient(startImpostor(t, tls.Server, test.forge)), test.want, name)
		assert.ErrorContains(t, runServer(startImpostor(t, tls.Client, test.forge)), test.want, name)
	}
}

// startImpostor returns a connection to a peer that runs one side of TLS, which is tls.Client or
// tls.Server. The peer has the genuine configuration except for what forge changes.
func startImpostor(t *testing.T, tlsSide func(net.Conn, *tls.Config) *tls.Conn, forge func(*tls.Config)) net.Conn {
	genuine := withToken("secret")
	config, err := genuine.tlsConfig()
	require.NoError(t, err)
	config.VerifyConnection = nil
	forge(config)

	victimConn, impostorConn := socketPair(t)
	go func() {
		genuine.hello().write(impostorConn)
		readHello(impostorConn)
		tlsSide(impostorConn, config).Handshake()
	}()
	return victimConn
}

func TestCertificates(t *testing.T) {
	issue := testenv.NewAuthority(t)
	valid := Config{Protocol: protocol, TLS: issue(time.Hour)}
	expired := Config{Protocol: protocol, TLS: issue(-time.Hour)}
	withSecret := Config{Protocol: protocol, TLS: valid.TLS, Token: []byte("secret")}

	// This side accepts valid's certificate, so only its own is at fault.
	issueElsewhere := testenv.NewAuthority(t)
	foreign := Config{Protocol: protocol, TLS: issueElsewhere(time.Hour)}
	foreign.TLS.CA = valid.TLS.CA

	client, server := handshake(t, valid, Config{Protocol: protocol, TLS: issue(time.Hour)})
	require.NoError(t, errors.Join(client.err, server.err))
	assert.True(t, client.encrypted())

	// In either role, the valid side names the cause, and the other learns that it was rejected.
	for want, bad := range map[string]Config{
		"certificate has expired": expired,
		"unknown authority":       foreign,
		"different job token":     withSecret,
		"its peer has a token":    withToken("secret"),
		"its peer has no token":   withToken(""),
	} {
		client, server = handshake(t, valid, bad)
		assert.ErrorContains(t, client.err, want)
		assert.True(t, IsRejection(server.err), server.err)

		client, server = handshake(t, bad, valid)
		assert.ErrorContains(t, server.err, want)
		assert.True(t, IsRejection(client.err), client.err)
	}

	assert.NoError(t, Check(nil, valid.TLS))
	assert.ErrorContains(t, Check(nil, expired.TLS), "certificate has expired")
	assert.ErrorContains(t, Check(nil, TLSFiles{CA: valid.TLS.CA}), "set all of")
}

func TestProtocolMismatch(t *testing.T) {
	client, server := handshake(t, Config{Protocol: "ringo test v2"}, withToken("t"))
	for _, err := range []error{client.err, server.err} {
		require.ErrorAs(t, err, new(*VersionError))
		assert.ErrorContains(t, err, "ringo test v1")
		assert.ErrorContains(t, err, "ringo test v2")
	}
}

func TestOtherServiceIsNoRejection(t *testing.T) {
	client, server := handshake(t, Config{Protocol: "ringo other v1"}, withToken("t"))
	for _, err := range []error{client.err, server.err} {
		require.ErrorIs(t, err, ErrOtherService)
		assert.False(t, IsRejection(err))
	}
}

// scriptedPeer sends fixed bytes and records what it receives.
type scriptedPeer struct {
	net.Conn // nil
	Reader   io.Reader
	received bytes.Buffer
}

func (s *scriptedPeer) Read(p []byte) (int, error)  { return s.Reader.Read(p) }
func (s *scriptedPeer) Write(p []byte) (int, error) { return s.received.Write(p) }

func TestForeignProtocols(t *testing.T) {
	for name, text := range map[string]string{
		"http":  "GET / HTTP/1.1\r\n\r\n",
		"tls":   "\x16\x03\x01\x02\x00\x01\x00",
		"short": "X",
		"ssh":   "SSH-2.0-OpenSSH_9.6\r\n",
	} {
		peer := &scriptedPeer{Reader: strings.NewReader(text)}
		assert.ErrorIs(t, runServer(peer), ErrProtocol, "%s: server", name)
		assert.Zero(t, peer.received.Len(), "%s: server replied %q to a foreign protocol", name, peer.received.Bytes())
		assert.ErrorIs(t, runClient(&scriptedPeer{Reader: strings.NewReader(text)}), ErrProtocol, "%s: client", name)
	}
}

func TestForeignProtocolRejectedAfterPreamble(t *testing.T) {
	r := strings.NewReader("GET / HTTP/1.1\r\n\r\n")
	before := r.Len()
	runServer(&scriptedPeer{Reader: r})
	if read := before - r.Len(); read > prefixSize {
		t.Errorf("server read %d bytes, want only the magic and the version", read)
	}
}

func TestHandshakeVersionMismatch(t *testing.T) {
	helloV9 := strings.NewReader(magic + "\x09" + strings.Repeat("x", helloSize-prefixSize))
	peer := &scriptedPeer{Reader: helloV9}
	err := runServer(peer)
	assert.ErrorContains(t, err, "v2")
	assert.ErrorContains(t, err, "v9")

	// The server must reply with its own hello, so that the client can name both versions too.
	assert.Zero(t, helloV9.Len(), "bytes left unread")
	reply := peer.received.String()
	assert.Len(t, reply, helloSize)
	assert.True(t, strings.HasPrefix(reply, magic), "server replied %q", reply)
}

func TestEarlyCloseReturnsEOF(t *testing.T) {
	assert.ErrorIs(t, runServer(&scriptedPeer{Reader: strings.NewReader("")}), io.EOF)
	assert.ErrorIs(t, runClient(&scriptedPeer{Reader: strings.NewReader(magic)}), io.ErrUnexpectedEOF)
}

func TestNewToken(t *testing.T) {
	token := NewToken()
	assert.Len(t, token, 64)
	assert.NotEqual(t, token, NewToken())
}

func FuzzHandshake(f *testing.F) {
	client, server := handshake(f, withToken("secret"), withToken("secret"))
	f.Add(client.sent.Bytes())
	f.Add(server.sent.Bytes())
	f.Fuzz(func(t *testing.T, text []byte) {
		require.Error(t, runServer(&scriptedPeer{Reader: bytes.NewReader(text)}), "replayed bytes authenticated")
		require.Error(t, runClient(&scriptedPeer{Reader: bytes.NewReader(text)}), "replayed bytes authenticated")
	})
}
