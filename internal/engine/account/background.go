package account

import (
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// A blocked goroutine need not hold up its process. It may listen for control messages while another one computes.
// Go does not say which goroutine matters, so the ledger looks for calls that overtake a blocked one:
//
//	listener   Recv======================================
//	main       AllReduce=====   computes     AllReduce=====
//	                                         ^ nobody has returned from a call for a while, so somebody was computing
//
// An overtaken call is forgotten. If that happens to most calls of a source, its later ones accrue no time at all.

const (
	// minGap is the time without any call beginning or ending that shows that the next caller has been computing.
	// Goroutines that make their calls together are closer than that.
	minGap = 5 * time.Millisecond
	// manyCalls overtake a call whatever their gaps. They exceed the receives of a halo exchange in three dimensions.
	manyCalls = 32
	// A collective is usually what matters, so it takes several gaps to overtake one.
	gapsForCollective = 3

	// The score of a source is incremented for each overtaken call, and decremented for any other call. From
	// backgroundScore on, its calls begin in the background.
	backgroundScore, maxScore = 2, 4
	// maxSources limits the scores of a group, whose tags may all differ.
	maxSources = 256
)

// A source identifies the calls that a goroutine repeats.
type source struct {
	kind      Kind
	peer, tag int
}

// CountsCalls reports whether any call is blocked. Only then does CountCall have an effect.
func (l *Ledger) CountsCalls() bool { return l.anyBlocked.Load() }

// CountCall records that the application makes a call, which may overtake the blocked ones. Sends are no evidence,
// because a heartbeat sends while the goroutine that matters is waiting.
func (l *Ledger) CountCall(now observe.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.accrue(now)
	afterGap := now.Sub(l.lastEvent) >= minGap
	l.lastEvent = l.accrued

	for _, c := range slices.Backward(l.blocked) { // so that removing c does not move the remaining ones
		c.laterCalls++
		if afterGap {
			c.gaps++
		}
		if c.isOvertaken() {
			c.background = true
			c.unsettled = 0
			if c.callers > c.watches { // a Watch says nothing about the goroutines that block in this source
				c.score(+1)
			}
			l.unblock(c)
		}
	}
}

func (c *Call) isOvertaken() bool {
	if c.source.kind == Collective {
		return c.gaps >= gapsForCollective || c.laterCalls >= manyCalls
	}
	return c.gaps > 0 || c.laterCalls >= manyCalls
}

// score adds points to the source of c. The caller holds the Ledger's lock.
func (c *Call) score(points int) {
	g := c.group
	score := min(g.scores[c.source]+points, maxScore)
	switch {
	case score <= 0:
		delete(g.scores, c.source)
	case g.scores == nil:
		g.scores = map[source]int{c.source: score}
	case len(g.scores) < maxSources || g.scores[c.source] > 0:
		g.scores[c.source] = score
	}
}

// InBackground reports whether the callers of c seem not to hold up their process.
func (c *Call) InBackground() bool {
	l := c.group.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	return c.background
}
