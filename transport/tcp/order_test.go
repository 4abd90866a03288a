//go:build unix

package tcp

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// TestSendsLeaveInPostingOrder checks that the order of the connections does not undo that of a pairwise exchange. A
// short send completes when it is written.
func TestSendsLeaveInPostingOrder(t *testing.T) {
	const ranks = 5
	trs := config(Config{Listen: "127.0.0.1"}).Open(t, ranks)
	for _, tr := range trs {
		t.Cleanup(func() { tr.Close() })
	}

	var conns []transport.Conn
	for rank := 1; rank < ranks; rank++ {
		l, err := trs[rank].Listen(t.Context())
		require.NoError(t, err)
		go l.Accept(t.Context()) // Dial fails if this does
		c, err := trs[0].Dial(t.Context(), l.Addr(), transport.Peer{Rank: rank})
		require.NoError(t, err)
		conns = append(conns, c)
	}

	random := testenv.Rand(t)
	for range 10 {
		random.Shuffle(len(conns), func(i, j int) { conns[i], conns[j] = conns[j], conns[i] })
		for _, c := range conns {
			require.NoError(t, c.PostSend(transport.Request{}))
		}
		for _, c := range conns {
			require.Equal(t, c.Peer(), nextCompletion(t, trs[0]).Peer)
		}
	}
}
