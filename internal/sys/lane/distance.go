package lane

import (
	"math"
	"slices"
	"sync"
)

// Before a CPU can store to a cache line of a block, it must take that line back from the reader's CPU. That
// is fast if the two CPUs share a cache, in which case the reader is "near". For a "far" reader, it takes about
// as long as an access to memory. Non-temporal stores, which bypass the cache and do not wait for the line, are
// then faster. But they make the reader load the data from memory, which is a loss if the reader is near.
//
// The topology in sysfs cannot tell which case applies, because threads migrate and virtual CPUs move. The
// writer therefore times a load of the reader's counter now and then, and compares that with the latency of
// memory.
//
// That timing does not prove that the CPUs share no cache. On an Intel Xeon (Skylake), a load from another core
// of the same mesh is nearly as slow as one from memory, and non-temporal stores make a large AllReduce a fifth
// slower. They are therefore used only on AMD CPUs, where they triple the rate between two chiplets.

const (
	// sampleInterval is the number of bytes that a lane carries between two samples. A sample takes as long
	// as copying a few KiB.
	sampleInterval = 512 << 10
	// retryInterval replaces sampleInterval after an attempt that has found the counter unchanged.
	retryInterval = 32 << 10
	// maxVotes is the limit of distance.votes. With 3, it takes two samples in a row to reverse a firm decision,
	// so one sample that an interrupt has distorted does not.
	maxVotes = 3
)

// A clock times loads. Its unit is arbitrary.
type clock struct {
	// load returns *p and the time that it took to load it.
	load func(p *uint64) (value uint64, ticks int)
	// threshold returns the time from which a load counts as far.
	threshold func() int
}

// A distance estimates whether the reader of a lane is far. The zero value assumes that it is near.
type distance struct {
	votes       int // from 0 to maxVotes; a far sample adds one, and a near one takes one away
	untilSample int // bytes
}

// isFar returns the current estimate.
func (d *distance) isFar() bool { return d.votes > maxVotes/2 }

// sample updates the estimate. counter is the reader's, and *latest is the value that this CPU last read from it.
func (d *distance) sample(c *clock, counter, latest *uint64) {
	// The time means something only if the reader has written the counter since this CPU last read it. Otherwise
	// the load hits this CPU's own cache.
	consumed, ticks := c.load(counter)
	if consumed == *latest {
		d.untilSample = retryInterval
		return
	}
	*latest = consumed
	d.untilSample = sampleInterval

	if ticks >= c.threshold() {
		d.votes = min(d.votes+1, maxVotes)
	} else {
		d.votes = max(d.votes-1, 0)
	}
}

// newClock returns a clock that calibrates itself when it is first needed, which takes a few microseconds. evict
// removes a word from all caches.
func newClock(load func(*uint64) (uint64, int), evict func(*uint64)) *clock {
	return &clock{
		load:      load,
		threshold: sync.OnceValue(func() int { return calibrate(load, evict) }),
	}
}

// calibrate returns the time from which a load counts as far. On a scale from a cache hit (0) to a load from
// memory (1), that threshold is at 3/4. On AMD Zen 5, a load from a near CPU is at 1/4, and one from a far CPU
// at 1. The threshold is closer to the far value, because a shared cache is slower on CPUs with many cores in
// one mesh.
func calibrate(load func(*uint64) (uint64, int), evict func(*uint64)) int {
	const samples = 16
	var hits, misses [samples]int
	word := &new([CacheLine / 8]uint64)[0] // with a cache line to itself
	for i := range samples {
		evict(word)
		_, misses[i] = load(word)
		_, hits[i] = load(word)
	}

	hit := lowerQuartile(hits[:])
	miss := lowerQuartile(misses[:])
	if resolved := miss > 2*hit; !resolved { // the clock is coarse or emulated
		return math.MaxInt
	}
	return hit + (miss-hit)*3/4
}

// lowerQuartile sorts x and returns its lower quartile. Interrupts and busy memory only ever add time.
func lowerQuartile(x []int) int {
	slices.Sort(x)
	return x[len(x)/4]
}
