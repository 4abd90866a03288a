package p2p

import (
	"io"
	"testing"

	"github.com/stretchr/testify/assert"
)

// endingEvents holds every event, with each combination of flags.
var endingEvents = map[string]func(*ending){
	"beginClosing":     (*ending).beginClosing,
	"connectionBroke":  (*ending).connectionBroke,
	"signaled":         (*ending).signaled,
	"peerLeft":         func(e *ending) { e.peerLeft(io.EOF) },
	"sent nothing":     func(e *ending) { e.sent(flagStarved) },
	"sent closing":     func(e *ending) { e.sent(flagClosing) },
	"sent end":         func(e *ending) { e.sent(flagEnd) },
	"sent both":        func(e *ending) { e.sent(flagClosing | flagEnd) },
	"received nothing": func(e *ending) { e.received(flagStarved) },
	"received closing": func(e *ending) { e.received(flagClosing) },
	"received end":     func(e *ending) { e.received(flagEnd) },
	"received both":    func(e *ending) { e.received(flagClosing | flagEnd) },
}

// TestEndingNeverGoesBack tries every event in every reachable state.
func TestEndingNeverGoesBack(t *testing.T) {
	seen := map[ending]bool{{}: true}
	for todo := []ending{{}}; len(todo) > 0; todo = todo[1:] {
		before := todo[0]
		for name, event := range endingEvents {
			after := before
			event(&after)
			if !seen[after] {
				seen[after] = true
				todo = append(todo, after)
			}

			again := after
			event(&again)
			assert.Equal(t, after, again, "%s twice in %v", name, before)
			assert.False(t, !before.peerStillSends() && after.peerStillSends(), "%s in %v", name, before)
			assert.False(t, !before.peerStillReceives() && after.peerStillReceives(), "%s in %v", name, before)
			assert.False(t, before.hasEnded() && !after.hasEnded(), "%s in %v", name, before)
			assert.False(t, before.isBroken() && !after.isBroken(), "%s in %v", name, before)
			assert.False(t, after.hasEnded() && (after.owesEnd() || after.owesAnnouncement()), "%s in %v", name, before)
		}
	}
}

// deliver sends the next flag that from owes, and reports whether there was one.
func deliver(from, to *ending) bool {
	var flags packetFlags
	switch {
	case from.owesAnnouncement():
		flags = flagClosing
	case from.owesEnd() && from.isClosing():
		flags = flagClosing | flagEnd
	case from.owesEnd():
		flags = flagEnd
	default:
		return false
	}

	from.sent(flags)
	to.received(flags)
	return true
}

func TestOneSideCloses(t *testing.T) {
	var closer, stayer ending
	assert.False(t, deliver(&closer, &stayer))
	assert.False(t, stayer.awaitsPeersEnd())

	closer.beginClosing()
	stayer.signaled()
	assert.True(t, closer.awaitsPeersEnd())
	assert.True(t, stayer.awaitsPeersEnd())
	assert.True(t, stayer.peerStillReceives(), "only a packet has the final credit")

	assert.True(t, deliver(&closer, &stayer))
	assert.False(t, stayer.peerStillReceives())
	assert.True(t, stayer.peerStillSends())
	assert.False(t, stayer.owesEnd(), "buffered messages may follow")

	assert.True(t, deliver(&closer, &stayer))
	assert.False(t, closer.isComplete())
	assert.True(t, deliver(&stayer, &closer))
	assert.True(t, closer.isComplete())
	assert.True(t, stayer.isComplete())
	assert.True(t, closer.peerHasAllMessages())
	assert.False(t, stayer.peerHasAllMessages())
}

func TestBothSidesClose(t *testing.T) {
	var a, b ending
	a.beginClosing()
	b.beginClosing()
	for deliver(&a, &b) || deliver(&b, &a) {
		continue
	}

	for _, e := range []ending{a, b} {
		assert.True(t, e.isComplete())
		assert.False(t, e.peerHasAllMessages())
		assert.NoError(t, e.absence)
	}
}

func TestBrokenConnectionAwaitsExplanation(t *testing.T) {
	var e ending
	e.connectionBroke()
	assert.False(t, e.isComplete())
	assert.True(t, e.peerStillReceives())

	e.peerLeft(io.EOF)
	assert.True(t, e.isComplete())
	assert.False(t, e.peerStillReceives())
	assert.Equal(t, io.EOF, e.absence)
}
