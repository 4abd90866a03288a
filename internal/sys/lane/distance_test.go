package lane

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Stage writes exactly the bytes of its source, whatever their length and alignment.
func TestStageNonTemporal(t *testing.T) {
	m := newMesh(testGeometry, 2)
	pool, l := m.pools[0], &m.lanes[0][1]
	pool.clock = newFakeMachine(farTicks).clock()
	pool.nonTemporal = true
	l.distance.votes = maxVotes

	for extra := range 2 * CacheLine {
		src := pattern(extra, minNonTemporal+extra+extra%16)[extra%16:]
		clear(pool.memory[0])
		require.True(t, m.send(0, 0, src, 1))

		want := make([]byte, SmallBlock)
		copy(want, src)
		require.True(t, bytes.Equal(want, pool.bytes(pool.staged.id, SmallBlock)), "%d bytes", len(src))
		m.lanes[1][0].Consume()
	}
}

func TestCalibrate(t *testing.T) {
	m := newFakeMachine(0)
	assert.Equal(t, 350, calibrate(m.load, m.evict))

	m.interrupts = 4
	assert.Equal(t, 350, calibrate(m.load, m.evict), "with interrupts")

	m.overhead = 5000
	assert.Equal(t, math.MaxInt, calibrate(m.load, m.evict), "with an emulated clock")
}

func TestIsFar(t *testing.T) {
	ranks := newMesh(testGeometry, 3)
	pool, l := ranks.pools[0], &ranks.lanes[0][1]
	m := newFakeMachine(farTicks)
	pool.clock = m.clock()
	// sample passes a message, and returns the decision for the bytes that make the next sample due.
	sample := func() bool {
		l.SendInline(0, nil, nil)
		ranks.lanes[1][0].Consume()
		return l.IsFar(sampleInterval)
	}

	assert.False(t, l.IsFar(sampleInterval), "before the reader has written its counter")
	assert.Zero(t, m.evictions, "calibration before the first sample")

	assert.False(t, sample(), "after one far sample")
	assert.True(t, sample(), "after two")
	assert.True(t, sample())
	assert.False(t, ranks.lanes[0][2].IsFar(sampleInterval), "another lane")

	m.loads = 0
	assert.True(t, l.IsFar(sampleInterval-1))
	pool.SetCrowded(true)
	assert.False(t, sample(), "crowded")
	assert.Zero(t, m.loads, "timed loads")
	pool.SetCrowded(false)
	assert.True(t, sample())

	m.ticks = nearTicks
	for range maxVotes {
		assert.True(t, l.IsFar(sampleInterval), "while the counter is unchanged")
	}
	assert.True(t, sample(), "after one near sample")
	assert.False(t, sample(), "after two")
}

func TestCPUClock(t *testing.T) {
	if cpuClock == nil {
		t.Skip("this build uses only cached stores")
	}

	word := uint64(math.MaxUint64 - 1)
	value, _ := cpuClock.load(&word)
	assert.Equal(t, word, value)
	t.Log("threshold in ticks:", cpuClock.threshold())
}
