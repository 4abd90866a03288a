package bench

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// float32Point returns the point of a float32 sum on four ranks.
func float32Point(o Operation, size int) *point {
	return new(Config).newPoint(o, 4, reduce.Float32, reduce.Sum, size)
}

func TestResNet50(t *testing.T) {
	assert.Len(t, resNet50(), 161)
	assert.Equal(t, 25_557_032, sum(resNet50()))
}

func TestInFlightTensors(t *testing.T) {
	for size, want := range map[int]int{0: 64, 64: 64, 3 << 20: 6, 4 << 20: 4, 64 << 20: 2} {
		assert.Len(t, float32Point("inflight", size).tensorLengths(), want, "%d bytes", size)
	}
}

// TestPayload checks the bytes from which the bandwidth of a 160-byte row is computed. That is 40
// elements of 4 bytes, or 10 for each of the four ranks.
func TestPayload(t *testing.T) {
	for o, want := range map[Operation]int{
		"allreduce":  160,
		"sendrecv":   160,
		"pingpong":   2 * 160,
		"stream":     16 * 160,
		"inflight":   64 * 160,
		"varying":    4 * (40 + 21) / 2,    // 21 to 40 elements
		"allgatherv": 4 * (10 + 5 + 6 + 7), // by unevenCount, rank r has 10 - 977*r%6 elements
		"training":   4 * 25_557_032,
	} {
		assert.Equal(t, want, float32Point(o, 160).payloadBytes, o)
	}
}

// lengthRecorder is a group of which only rank 0 exists. It records the number of elements in each call.
type lengthRecorder struct {
	Group
	lengths []int
}

func (*lengthRecorder) Rank() int { return 0 }

func (g *lengthRecorder) Do(_ context.Context, r allreduce.Request) error {
	g.lengths = append(g.lengths, r.Dst.Len()/r.Type.Size())
	return nil
}

// TestVaryingLengths checks the first lengths against varying_length of peers/protocol.h.
func TestVaryingLengths(t *testing.T) {
	g := &lengthRecorder{}
	a := &arena{kind: Unregistered, useGoHeap: true}
	c, err := newCall(g, a, float32Point("varying", 4*20000), true)
	require.NoError(t, err)

	for range 3 {
		require.NoError(t, c.do(t.Context()))
	}
	assert.Equal(t, []int{20000, 20000 - 5063, 20000 - 2*5063%8192}, g.lengths)
}
