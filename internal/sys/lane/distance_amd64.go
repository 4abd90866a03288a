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
