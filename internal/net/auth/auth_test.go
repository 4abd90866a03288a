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
	return &carrier{nc, struct {
		io.Reader
		io.Writer
	}{nc, io.MultiWriter(nc, &s.sent)}}
}

func socketPair(t testing.TB) (client, server net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	client, err = net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	server, err = l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { client.Close(); server.Close() })
	return client, server
}

func handshake(t testing.TB, c, s Config) (client, server *side) {
	client, server = new(side), new(side)
	a, b := socketPair(t)
	var wg sync.WaitGroup
	wg.Go(func() { server.secured, server.err = Server(server.record(b), b, s) })
	client.secured, client.err = Client(client.record(a), c)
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
	for paths, encrypted := range map[[2]string]bool{{}: true, {"a", ""}: true, {"", "a"}: true, {"a", "b"}: true, {"a", "a"}: false} {
		c, s := withToken("secret"), withToken("secret")
		c.TrustedPath, s.TrustedPath = paths[0], paths[1]
		client, server := handshake(t, c, s)
		require.NoError(t, errors.Join(client.err, server.err))
		assert.Equal(t, encrypted, client.encrypted(), paths)
		server.secured.Write([]byte("payload"))
		server.secured.Close()
		got, err := io.ReadAll(client.secured)
		assert.NoError(t, err)
		assert.Equal(t, "payload", string(got))
		assert.Equal(t, !encrypted, strings.Contains(server.sent.String(), "payload"), paths)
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
	for name, c := range map[string]struct {
		forge func(*tls.Config)
		want  string
	}{
		"own key":            {func(c *tls.Config) { c.Certificates = other.Certificates }, "different job token"},
		"copied certificate": {func(c *tls.Config) { c.Certificates[0].PrivateKey = other.Certificates[0].PrivateKey }, "invalid signature"},
		"TLS 1.2":            {func(c *tls.Config) { c.MinVersion, c.MaxVersion = tls.VersionTLS12, tls.VersionTLS12 }, "version"},
	} {
		for _, r := range []struct {
			victim   func(net.Conn) error
			impostor func(net.Conn, *tls.Config) *tls.Conn
		}{{runClient, tls.Server}, {runServer, tls.Client}} {
			genuine := withToken("secret")
			config, err := genuine.tlsConfig()
			require.NoError(t, err)
			config.VerifyConnection = nil
			c.forge(config)
			a, b := socketPair(t)
			go func() {
				genuine.hello().write(b)
				readHello(b)
				r.impostor(b, config).Handshake()
			}()
			assert.ErrorContains(t, r.victim(a), c.want, name)
		}
	}
}

func TestCertificates(t *testing.T) {
	issue, issueElsewhere := testenv.NewAuthority(t), testenv.NewAuthority(t)
	valid := Config{Protocol: protocol, TLS: issue(time.Hour)}
	expired, foreign, withSecret := valid, valid, valid
	expired.TLS, foreign.TLS, withSecret.Token = issue(-time.Hour), issueElsewhere(time.Hour), []byte("secret")
	foreign.TLS.CA = valid.TLS.CA

	client, server := handshake(t, valid, Config{Protocol: protocol, TLS: issue(time.Hour)})
	require.NoError(t, errors.Join(client.err, server.err, Check(nil, valid.TLS)))
	assert.True(t, client.encrypted())
	for want, bad := range map[string]Config{
		"certificate has expired": expired, "unknown authority": foreign, "different job token": withSecret,
		"its peer has a token": withToken("secret"), "its peer has no token": withToken(""),
	} {
		client, server = handshake(t, valid, bad)
		assert.ErrorContains(t, client.err, want)
		assert.True(t, IsRejection(server.err), server.err)
		client, server = handshake(t, bad, valid)
		assert.ErrorContains(t, server.err, want)
		assert.True(t, IsRejection(client.err), client.err)
	}
	assert.ErrorContains(t, Check(nil, expired.TLS), "certificate has expired")
	assert.ErrorContains(t, Check(nil, TLSFiles{CA: valid.TLS.CA}), "set all of")
}

func TestProtocolMismatch(t *testing.T) {
	client, server := handshake(t, Config{Protocol: "ringo test v2"}, withToken("t"))
	for _, err := range []error{client.err, server.err} {
		var v *VersionError
		if !errors.As(err, &v) {
			t.Fatalf("got %v, want a *VersionError", err)
		}
		for _, want := range []string{"ringo test v1", "ringo test v2"} {
			assert.ErrorContains(t, err, want)
		}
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
		t.Errorf("server read %d bytes, want only the preamble", read)
	}
}

func TestHandshakeVersionMismatch(t *testing.T) {
	rest := strings.NewReader(magic + "\x09" + strings.Repeat("x", helloSize-prefixSize))
	peer := &scriptedPeer{Reader: rest}
	err := runServer(peer)
	if rest.Len() > 0 || peer.received.Len() != helloSize || !strings.HasPrefix(peer.received.String(), magic) {
		t.Errorf("server left %d bytes unread and replied %q", rest.Len(), peer.received.Bytes())
	}
	if err == nil || !strings.Contains(err.Error(), "v2") || !strings.Contains(err.Error(), "v9") {
		t.Errorf("%v does not name both versions", err)
	}
}

func TestEarlyCloseReturnsEOF(t *testing.T) {
	assert.ErrorIs(t, runServer(&scriptedPeer{Reader: strings.NewReader("")}), io.EOF)
	assert.ErrorIs(t, runClient(&scriptedPeer{Reader: strings.NewReader(magic)}), io.ErrUnexpectedEOF)
}

func TestNewToken(t *testing.T) {
	if a, b := NewToken(), NewToken(); a == b || len(a) != 64 {
		t.Errorf("got tokens %q, %q; want distinct tokens of 64 characters", a, b)
	}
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
