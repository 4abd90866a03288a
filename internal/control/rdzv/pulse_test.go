package rdzv

import (
	"bytes"
	"io"
	"net"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
)

// readerConn is a connection that can only read.
type readerConn struct {
	net.Conn
	r io.Reader
}

func (c readerConn) Read(p []byte) (int, error) { return c.r.Read(p) }

// A pulse may arrive anywhere, even within an escape sequence that spans two reads.
func TestPulsesLeaveDataIntact(t *testing.T) {
	data := []byte{0, pulseByte, escapeByte, escapeByte, pulseByte ^ escapeMask, pulseByte, 1}
	escaped := escape(data)

	for at := range len(escaped) + 1 {
		stream := bytes.Join([][]byte{escaped[:at], escaped[at:]}, []byte{pulseByte})
		for _, r := range []io.Reader{bytes.NewReader(stream), iotest.OneByteReader(bytes.NewReader(stream))} {
			pulses := 0
			conn := newPulseConn(readerConn{r: r})
			conn.onPulse = func() { pulses++ }

			got, err := io.ReadAll(conn)
			require.NoError(t, err)
			require.Equal(t, data, got, "pulse at %d", at)
			require.Equal(t, 1, pulses, "pulse at %d", at)
		}
	}
}
