package auth

import (
	"bytes"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const protocol = "ringo test v1"

// handshake runs Client and Server over a pipe and returns their errors.
func handshake(clientProtocol, serverProtocol, clientToken, serverToken string) (client, server error) {
	c, s := net.Pipe()
	done := make(chan error, 1)
	go func() {
		defer s.Close()
		done <- Server(s, serverProtocol, []byte(serverToken))
	}()
	client = Client(c, clientProtocol, []byte(clientToken))
	c.Close()
	return client, <-done
}

func TestSameToken(t *testing.T) {
	for _, token := range []string{"", "x", NewToken()} {
		if client, server := handshake(protocol, protocol, token, token); client != nil || server != nil {
			t.Errorf("token %q: client %v, server %v", token, client, server)
		}
	}
}

func TestWrongTokenFailsBothSides(t *testing.T) {
	for _, pair := range [][2]string{{"a", "b"}, {"", "b"}, {"a", ""}} {
		client, server := handshake(protocol, protocol, pair[0], pair[1])
		if !errors.Is(client, ErrToken) || !errors.Is(server, ErrToken) {
			t.Errorf("%q: client %v, server %v; want ErrToken", pair, client, server)
		}
	}
}

func TestProtocolMismatch(t *testing.T) {
	client, server := handshake("ringo test v2", protocol, "t", "t")
	for _, err := range []error{client, server} {
		var v *VersionError
		if !errors.As(err, &v) {
			t.Fatalf("got %v, want a *VersionError", err)
		}
		for _, want := range []string{"ringo test v1", "ringo test v2"} {
			assert.ErrorContains(t, err, want)
		}
	}
}

func TestInvalidProtocolName(t *testing.T) {
	for _, p := range []string{"", strings.Repeat("p", protocolSize+1)} {
		assert.Error(t, Client(nil, p, nil), "Client accepted protocol %q", p)
		assert.Error(t, Server(nil, p, nil), "Server accepted protocol %q", p)
	}
}

// scriptedPeer sends fixed bytes and records what it receives.
type scriptedPeer struct {
	io.Reader
	received bytes.Buffer
}

func (s *scriptedPeer) Write(p []byte) (int, error) { return s.received.Write(p) }

func TestForeignProtocols(t *testing.T) {
	for name, text := range map[string]string{
		"http":  "GET / HTTP/1.1\r\n\r\n",
		"tls":   "\x16\x03\x01\x02\x00\x01\x00",
		"short": "X",
		"ssh":   "SSH-2.0-OpenSSH_9.6\r\n",
	} {
		peer := &scriptedPeer{Reader: strings.NewReader(text)}
		assert.ErrorIs(t, Server(peer, protocol, nil), ErrProtocol, "%s: server", name)
		assert.Zero(t, peer.received.Len(), "%s: server replied %q to a foreign protocol", name, peer.received.Bytes())
		assert.ErrorIs(t, Client(&scriptedPeer{Reader: strings.NewReader(text)}, protocol, nil), ErrProtocol, "%s: client", name)
	}
}

func TestForeignProtocolRejectedAfterPreamble(t *testing.T) {
	r := strings.NewReader("GET / HTTP/1.1\r\n\r\n")
	before := r.Len()
	Server(&scriptedPeer{Reader: r}, protocol, nil)
	if read := before - r.Len(); read > preambleSize {
		t.Errorf("server read %d bytes, want only the preamble", read)
	}
}

func TestHandshakeVersionMismatch(t *testing.T) {
	rest := strings.NewReader(magic + "\x09" + strings.Repeat("x", helloSize-preambleSize))
	peer := &scriptedPeer{Reader: rest}
	err := Server(peer, protocol, nil)
	if rest.Len() > 0 || peer.received.Len() != helloSize || !strings.HasPrefix(peer.received.String(), magic) {
		t.Errorf("server left %d bytes unread and replied %q", rest.Len(), peer.received.Bytes())
	}
	if err == nil || !strings.Contains(err.Error(), "v1") || !strings.Contains(err.Error(), "v9") {
		t.Errorf("%v does not name both versions", err)
	}
}

func TestEarlyCloseReturnsEOF(t *testing.T) {
	assert.ErrorIs(t, Server(&scriptedPeer{Reader: strings.NewReader("")}, protocol, nil), io.EOF)
	assert.ErrorIs(t, Client(&scriptedPeer{Reader: strings.NewReader(magic)}, protocol, nil), io.ErrUnexpectedEOF)
}

func TestReflectedMACIsRejected(t *testing.T) {
	// This server does not know the token and echoes the client's messages.
	c, s := net.Pipe()
	go func() {
		defer s.Close()
		var hello [helloSize]byte
		io.ReadFull(s, hello[:])
		s.Write(hello[:])
		var mac [macSize]byte
		io.ReadFull(s, mac[:])
		s.Write(encodeResult(statusAccepted, mac))
	}()
	assert.ErrorIs(t, Client(c, protocol, []byte("secret")), ErrToken)
}

func TestNewToken(t *testing.T) {
	if a, b := NewToken(), NewToken(); a == b || len(a) != 64 {
		t.Errorf("got tokens %q, %q; want distinct tokens of 64 characters", a, b)
	}
}

func FuzzServer(f *testing.F) {
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	h, _ := newHello(protocol)
	var good bytes.Buffer
	h.write(&good)
	f.Add(append(good.Bytes(), make([]byte, macSize)...))
	f.Fuzz(func(t *testing.T, text []byte) {
		peer := &scriptedPeer{Reader: bytes.NewReader(text)}
		require.Error(t, Server(peer, protocol, []byte("secret")), "replayed bytes authenticated")
	})
}

func FuzzClient(f *testing.F) {
	f.Add([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		peer := &scriptedPeer{Reader: bytes.NewReader(text)}
		require.Error(t, Client(peer, protocol, []byte("secret")), "replayed bytes authenticated")
	})
}
