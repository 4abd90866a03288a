package bootstrap

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// An exhaustedListener fails as in a process without file descriptors. It calls stop in its second Accept.
type exhaustedListener struct {
	transport.Listener
	accepts int
	stop    context.CancelFunc
}

func (l *exhaustedListener) Accept(context.Context) (transport.Conn, error) {
	l.accepts++
	if l.accepts == 2 {
		l.stop()
	}
	return nil, extension.ErrCannotAccept
}

// A rank that cannot accept must try again, and keep the error to explain its eviction.
func TestLinkTestOutlastsAcceptError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		test := &linkTest{conns: new(Connections)}
		test.conns.cfg.PeerTimeout = time.Minute
		test.ctx, test.stop = context.WithCancel(t.Context())
		listener := &exhaustedListener{stop: test.stop}
		test.listener = listener

		test.accept()
		assert.Equal(t, 2, listener.accepts)
		assert.ErrorIs(t, test.firstErr, extension.ErrCannotAccept)
	})
}
