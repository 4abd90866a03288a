//go:build unix

package stream

import (
	"net"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/transport"
)

// security holds the settings of the handshake. It is comparable, so that it can be part of a muxKey.
type security struct {
	protocol  string
	token     string
	files     transport.TLSFiles
	plaintext bool
}

func (t *Transport) security() security {
	return security{
		protocol:  t.cfg.Purpose,
		token:     string(t.id.Token),
		files:     t.id.TLS,
		plaintext: t.id.Plaintext,
	}
}

// config returns the settings for nc.
func (s security) config(nc net.Conn) auth.Config {
	return auth.Config{
		Protocol:    s.protocol,
		Token:       []byte(s.token),
		TLS:         s.files,
		TrustedPath: s.trustedPath(nc),
	}
}

// trustedPath describes the path of nc if it needs no encryption, and returns "" otherwise. The
// connection stays unencrypted only if both ends give the same description. For TCP within a host,
// they must see the same host and the same addresses, which rules out a proxy or a tunnel.
func (s security) trustedPath(nc net.Conn) string {
	_, unixSocket := nc.(*net.UnixConn)
	if unixSocket || s.plaintext {
		return "any"
	}
	if !IsSameHost(nc) {
		return ""
	}

	// Sort the addresses, because they are swapped at the other end.
	local, remote := nc.LocalAddr().String(), nc.RemoteAddr().String()
	return hostinfo.HostID() + " " + min(local, remote) + " " + max(local, remote)
}
