//go:build unix

package stream

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// recordSize is the largest payload of a TLS record.
	recordSize = 16 << 10
	// maxSealed is the most bytes that are encrypted for one system call. The extra 256 bytes let a payload of
	// 128 KiB fit together with its frame header.
	maxSealed = 128<<10 + 256
	// ciphertextReadAhead is the size of tlsSocket.readBuf, which holds two records. crypto/tls gets the
	// later records of a burst straight from the socket.
	ciphertextReadAhead = 33 << 10
)

// A tlsSocket makes a TLS connection behave like a non-blocking socket. crypto/tls never blocks on the
// socket, because it works on the buffers out and in:
//
//	write:  vector -> plaintext -> conn -> out -> socket
//	read:   buffer <-------------- conn <- in  <- socket
//
// A payload that is longer than a record skips s.plaintext. Once s.in is empty, crypto/tls reads straight from the
// socket. Three copies remain: crypto/tls copies into its own buffer to encrypt, and out of it after decrypting. The
// third, into s.out, saves a system call for each record.
//
// crypto/tls resumes a read after a temporary error such as EAGAIN, but not a write. write therefore
// encrypts a batch into out, which never blocks, and then sends it in as many calls as it takes:
//
//	idle (sealed == 0) -- seal --> sending (sealed > 0) -- out is empty --> idle
//
// Input can be left over in the fields conn and in, where poll(2) does not see it. The owner may therefore
// sleep only while the socket is starved, which means that read has used up all the input that it can decrypt:
//
//	may have input -- read meets EAGAIN --> starved -- read ends without EAGAIN --> may have input
//
// One read and one write may run concurrently. Kernel TLS is not used, because it needs traffic keys that
// crypto/tls does not export.
type tlsSocket struct {
	fd   int
	conn *auth.Conn

	plaintext *bufio.Writer // joins headers and short payloads into records
	out       recordBuffer
	sealed    int // bytes of plaintext in the batch that out belongs to

	readBuf []byte
	in      []byte // ciphertext in readBuf that conn has not read yet
	drained bool   // the socket was emptied during the current read
	starved bool   // conn cannot continue without more ciphertext from the socket
}

func newTLSSocket(fd int, conn *auth.Conn) *tlsSocket {
	s := &tlsSocket{
		fd:        fd,
		conn:      conn,
		plaintext: bufio.NewWriterSize(conn, recordSize),
		readBuf:   make([]byte, ciphertextReadAhead),
	}
	conn.Redirect(readWriter{Reader: readerFunc(s.readCiphertext), Writer: &s.out})
	return s
}

// A recordBuffer holds the records that the socket has not accepted yet. It has a lock because a read
// also makes crypto/tls write, for example an alert.
type recordBuffer struct {
	mu      sync.Mutex
	records bytes.Buffer
}

func (b *recordBuffer) Write(record []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.records.Write(record)
}

// flush makes one attempt to write the records to fd. It returns EAGAIN if some remain.
func (b *recordBuffer) flush(fd int) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	accepted, err := writePlain(fd, b.records.Bytes())
	if err != nil {
		return err
	}
	b.records.Next(accepted)
	if b.records.Len() > 0 {
		return unix.EAGAIN
	}
	return nil
}

type readWriter struct {
	io.Reader
	io.Writer
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// write sends a prefix of v. It reports those bytes as written only once the kernel has all their
// records, so after EAGAIN the next call must start with the same bytes.
func (s *tlsSocket) write(v *vector) (int, error) {
	if s.sealed == 0 {
		// Encryption reads the user's memory. Report a fault as a system call would.
		var err error
		fault := safecopy.Do(func() { err = s.seal(v) })
		if fault != nil {
			return 0, unix.EFAULT
		}
		if err != nil {
			s.sealed = 0 // another attempt must fail too
			return 0, explainTLSError(err)
		}
	}

	if err := s.out.flush(s.fd); err != nil {
		return 0, err
	}

	written := s.sealed
	s.sealed = 0
	return written, nil
}

// seal encrypts up to maxSealed bytes of v into s.out.
func (s *tlsSocket) seal(v *vector) error {
	for i := range v.iov {
		b := v.at(i)
		b = b[:min(len(b), maxSealed-s.sealed)]
		s.sealed += len(b)

		// A bufio.Writer copies a long slice only to complete a record that it has begun.
		// It keeps any error for the last Flush.
		if len(b) > recordSize {
			_ = s.plaintext.Flush()
		}
		_, _ = s.plaintext.Write(b)
	}
	return s.plaintext.Flush()
}

var errModified = errors.New("data was modified in transit, by faulty hardware or an attacker")

// explainTLSError adds errModified to err if a record failed its integrity check. crypto/tls fails both
// directions after a bad record, so a write may be the first to report it.
func explainTLSError(err error) error {
	if auth.IsTampering(err) {
		return fmt.Errorf("%w: %w: %w", transport.ErrProtocol, errModified, err)
	}
	return err
}

// read is like read(2). If it returns fewer bytes than b holds, then either no more are available, or an error
// has occurred that the next call will return.
func (s *tlsSocket) read(b []byte) (int, error) {
	var n int
	var err error
	s.drained = false
	if s.starved { // spares an idle poll the cost of crypto/tls
		err = s.readAhead()
	}
	if err == nil {
		// Decryption writes the user's memory. Report a fault as a system call would.
		fault := safecopy.Do(func() { n, err = s.decrypt(b) })
		if fault != nil {
			return 0, unix.EFAULT
		}
	}
	s.starved = err == unix.EAGAIN

	switch {
	case n > 0:
		return n, nil
	case errors.Is(err, io.EOF):
		return 0, nil
	case s.starved: // explainTLSError would allocate on every idle poll
		return 0, unix.EAGAIN
	}
	return 0, explainTLSError(err)
}

// decrypt reads plaintext until b is full or an error, such as EAGAIN, occurs.
func (s *tlsSocket) decrypt(b []byte) (int, error) {
	total := 0
	for total < len(b) {
		n, err := s.conn.Read(b[total:])
		total += n
		if err != nil {
			return total, err
		}
	}
	return total, nil
}

// readCiphertext is the source from which s.conn reads.
func (s *tlsSocket) readCiphertext(b []byte) (int, error) {
	if len(s.in) == 0 && len(b) >= recordSize {
		return s.readSocket(b)
	}

	if len(s.in) == 0 {
		if err := s.readAhead(); err != nil {
			return 0, err
		}
	}
	n := copy(b, s.in)
	s.in = s.in[n:]
	return n, nil
}

// readAhead reads from the socket into the empty s.in.
func (s *tlsSocket) readAhead() error {
	n, err := s.readSocket(s.readBuf)
	s.in = s.readBuf[:n]
	return err
}

// readSocket reads at least one byte of ciphertext, or returns 0 and an error.
func (s *tlsSocket) readSocket(b []byte) (int, error) {
	if s.drained { // another system call would almost certainly say the same
		return 0, unix.EAGAIN
	}

	n, err := readPlain(s.fd, b)
	if err != nil {
		return 0, err
	}
	s.drained = n < len(b)
	if n == 0 {
		return 0, io.EOF
	}
	return n, nil
}
