//go:build !purego && !race

package lane

// cpuClock is the time stamp counter.
var cpuClock = newClock(timedLoad, evict)

// timedLoad implements clock.load. It also reads another word in the same page.
//
//go:noescape
func timedLoad(p *uint64) (value uint64, ticks int)

// evict removes *p from all caches.
//
//go:noescape
func evict(p *uint64)

// copyLines copies src, whose length is a positive multiple of CacheLine, to dst with non-temporal stores.
// They are ordered before later stores. dst must be aligned to CacheLine.
//
//go:noescape
func copyLines(dst, src []byte)
