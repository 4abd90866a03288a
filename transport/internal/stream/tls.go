//go:build unix

package stream

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
)

// security holds the settings of the handshake. It is comparable.
type security struct {
	protocol, token string
	files           transport.TLSFiles
	plaintext       bool
}

func (t *Transport) security() security {
	return security{t.cfg.Purpose, string(t.id.Token), t.id.TLS, t.id.Plaintext}
}

// config returns the settings for nc. A TCP connection within a host stays unencrypted only if both
// ends see the same host and the same addresses, which rules out a proxy or a tunnel.
func (s security) config(nc net.Conn) auth.Config {
	c := auth.Config{Protocol: s.protocol, Token: []byte(s.token), TLS: s.files}
	if _, unixSocket := nc.(*net.UnixConn); unixSocket || s.plaintext {
		c.TrustedPath = "any"
	} else if IsSameHost(nc) {
		a, b := nc.LocalAddr().String(), nc.RemoteAddr().String()
		c.TrustedPath = HostID() + " " + min(a, b) + " " + max(a, b)
	}
	return c
}

const (
	// recordSize is the largest payload of a TLS record.
	recordSize = 16 << 10
	// maxSealed is the number of bytes that are encrypted for one system call. It leaves room for a frame
	// header next to a power of two.
	maxSealed = 128<<10 + 256
	// ciphertextReadAhead is the number of bytes that one system call reads.
	ciphertextReadAhead = 64 << 10
)

// A tlsSocket makes a TLS connection behave like a non-blocking socket. crypto/tls resumes a read after
// a temporary error such as EAGAIN, but not a write, so records are written to a buffer first.
type tlsSocket struct {
	fd   int
	conn *auth.Conn

	plaintext *bufio.Writer // joins headers and payloads into records
	out       bytes.Buffer  // records that the socket has not accepted yet
	sealed    int           // bytes of plaintext that the records in out carry

	readBuf []byte
	in      []byte // ciphertext that conn has not read yet
	drained bool   // the socket was emptied during the current read
	starved bool   // conn cannot continue without more ciphertext from the socket
}

func newTLSSocket(fd int, conn *auth.Conn) *tlsSocket {
	s := &tlsSocket{fd: fd, conn: conn, plaintext: bufio.NewWriterSize(conn, recordSize), readBuf: make([]byte, ciphertextReadAhead)}
	conn.Redirect(struct {
		io.Reader
		io.Writer
	}{readerFunc(s.readCiphertext), &s.out})
	return s
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// write sends a prefix of v. It reports those bytes as written only once the kernel has all their
// records, so after EAGAIN the next call must start with the same bytes.
func (s *tlsSocket) write(v *vector) (n int, err error) {
	if s.sealed == 0 {
		if safecopy.Do(func() { err = s.seal(v) }) != nil {
			return 0, unix.EFAULT
		} else if err != nil {
			return 0, err
		}
	}
	n, err = writePlain(s.fd, s.out.Bytes())
	if err != nil {
		return 0, err
	}
	s.out.Next(n)
	if s.out.Len() > 0 {
		return 0, unix.EAGAIN
	}
	n, s.sealed = s.sealed, 0
	return n, nil
}

func (s *tlsSocket) seal(v *vector) error {
	for i := range v.n {
		b := v.at(i)
		n, _ := s.plaintext.Write(b[:min(len(b), maxSealed-s.sealed)]) // Flush returns the error
		s.sealed += n
	}
	return s.plaintext.Flush()
}

var errModified = errors.New("data was modified in transit, by faulty hardware or an attacker")

// read is like read(2). It returns fewer bytes than b holds only if no more are available or the next
// call fails.
func (s *tlsSocket) read(b []byte) (n int, err error) {
	s.drained = false
	if s.starved { // spares an idle poll the cost of crypto/tls
		err = s.fill()
	}
	decrypt := func() {
		for k := 0; n < len(b) && err == nil; n += k {
			k, err = s.conn.Read(b[n:])
		}
	}
	if err == nil && safecopy.Do(decrypt) != nil {
		return 0, unix.EFAULT
	}
	s.starved = err == unix.EAGAIN
	switch {
	case n > 0 || errors.Is(err, io.EOF):
		return n, nil
	case !s.starved && auth.IsTampering(err):
		return 0, fmt.Errorf("%w: %w", errModified, err)
	}
	return 0, err
}

func (s *tlsSocket) readCiphertext(b []byte) (int, error) {
	if len(s.in) == 0 {
		if err := s.fill(); err != nil {
			return 0, err
		}
	}
	n := copy(b, s.in)
	s.in = s.in[n:]
	return n, nil
}

// fill reads from the socket into the empty s.in.
func (s *tlsSocket) fill() error {
	if s.drained {
		return unix.EAGAIN
	}
	n, err := readPlain(s.fd, s.readBuf)
	if err != nil {
		return err
	}
	s.in, s.drained = s.readBuf[:n], n < len(s.readBuf)
	if n == 0 {
		return io.EOF
	}
	return nil
}
