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

// A process that exits just closes its connection, whereas a live one abandons it.
func TestOnlyClosingIsHangingUp(t *testing.T) {
	for _, abandons := range []bool{false, true} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		dialed, err := net.Dial("tcp", listener.Addr().String())
		require.NoError(t, err)
		accepted, err := listener.Accept()
		require.NoError(t, err)
		require.NoError(t, listener.Close())

		client := newPulseConn(dialed)
		data := []byte{1, escapeByte}
		_, err = client.Write(data)
		require.NoError(t, err)
		if abandons {
			client.abandon()
		} else {
			require.NoError(t, client.Close())
		}

		server := newPulseConn(accepted)
		got, err := io.ReadAll(server)
		require.NoError(t, err)
		require.Equal(t, data, got)
		require.Equal(t, !abandons, server.hungUp.Load())
		require.NoError(t, server.Close())
	}
}
