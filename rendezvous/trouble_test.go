package rendezvous

import (
	"errors"
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// exhaustedListener simulates running out of file descriptors.
type exhaustedListener struct{ net.Listener }

func (exhaustedListener) Accept() (net.Conn, error) { return nil, syscall.EMFILE }

// A process that cannot connect to its own server must report the accept error.
func TestAcceptErrorIsReported(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	lines := make(logLines, 1000)
	s := ServeListener(exhaustedListener{l}, ServerConfig{Log: lines.logger()})
	lines.next(t, "cannot accept")
	err = s.fail(errors.New("no store here"))
	require.ErrorIs(t, err, syscall.EMFILE)
	require.ErrorContains(t, err, "no store here")
}
