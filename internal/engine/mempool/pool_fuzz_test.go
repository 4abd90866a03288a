package mempool_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

// FuzzPool runs a script in which an odd byte releases a buffer, if there is one, and any other byte
// gets one. It checks that live buffers never overlap and keep their contents, that the statistics are
// consistent, and that all free memory is merged at the end.
func FuzzPool(f *testing.F) {
	rng := testenv.Rand(f)
	for range 20 {
		script := make([]byte, 400)
		for i := range script {
			script[i] = byte(rng.Uint32())
		}
		f.Add(script)
	}

	f.Fuzz(playScript)
}

// held is a live buffer and the marker written to its first and last byte.
type held struct {
	buffer *mempool.Buffer
	mark   byte
}

func playScript(t *testing.T, script []byte) {
	const limit = 3*mempool.MaxBuffer/2 + 100 // one and a half full-size slabs, and not whole pages
	p := mempool.NewPool(mempool.PoolConfig{Limit: limit})

	var live []held
	for i, b := range script {
		if b%2 == 1 && len(live) > 0 {
			k := int(b/2) % len(live)
			live[k].release(t)
			live[k] = live[len(live)-1]
			live = live[:len(live)-1]
		} else {
			s, err := p.Get(scriptSize(b, i))
			if !errors.Is(err, mempool.ErrPoolExhausted) {
				require.NoError(t, err)
				live = append(live, hold(t, live, s, byte(i)))
			}
		}

		st := p.Stats()
		consistent := st.InUse <= st.Peak && st.InUse <= st.Mapped && st.Mapped <= limit
		if st.Buffers != len(live) || !consistent {
			t.Fatalf("step %d: %d buffers live, stats %+v", i, len(live), st)
		}
	}

	for _, h := range live {
		h.release(t)
	}
	get(t, p, mempool.MaxBuffer).Release() // succeeds only if the buddies were merged
	assert.NoError(t, p.Close())
}

// scriptSize returns the size that byte b requests at step i. The sizes cover all powers of two and
// the ranges between them.
func scriptSize(b byte, i int) int {
	const powers = 23            // 1 byte to MaxBuffer
	exponent := (b / 2) % powers // the lowest bit has selected the action
	excess := i * 31
	return min(mempool.MaxBuffer, (1<<exponent)+excess)
}

// hold checks that s overlaps no live buffer and marks its first and last byte.
func hold(t *testing.T, live []held, s *mempool.Buffer, mark byte) held {
	for _, l := range live {
		if mem.Overlap(l.buffer.Memory(), s.Memory()) {
			t.Fatalf("buffer [%p,+%d) overlaps buffer [%p,+%d)",
				s.Bytes(), s.Memory().Len(), l.buffer.Bytes(), l.buffer.Memory().Len())
		}
	}

	b := s.Bytes()
	b[0], b[len(b)-1] = mark, mark
	return held{s, mark}
}

// release checks the buffer's markers and releases it.
func (h held) release(t *testing.T) {
	b := h.buffer.Bytes()
	if b[0] != h.mark || b[len(b)-1] != h.mark {
		t.Fatalf("buffer [%p,+%d) was overwritten", b, len(b))
	}
	h.buffer.Release()
}
