package allreduce

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

func TestBatchBuffersMatchPairwiseCheck(t *testing.T) {
	random := testenv.Rand(t)
	memory := mem.Bytes(make([]byte, 64))

	for range 5000 {
		batch := make([]p2p.Message, random.IntN(7))
		conflicts := false
		for i := range batch {
			n := random.IntN(1 << random.IntN(6))
			batch[i] = p2p.Message{Kind: p2p.Send, Data: memory.Slice(random.IntN(memory.Len()-n), n)}
			if random.IntN(3) == 0 {
				batch[i].Kind = p2p.Recv
			}

			for _, earlier := range batch[:i] {
				bothSend := earlier.Kind == p2p.Send && batch[i].Kind == p2p.Send
				conflicts = conflicts || (!bothSend && mem.Overlap(earlier.Data, batch[i].Data))
			}
		}
		require.Equal(t, conflicts, checkBatchBuffers(batch) != nil, "%v", batch)
	}
}
