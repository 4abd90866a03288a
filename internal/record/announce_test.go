package record

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/observe"
)

func TestAnnounce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Log
		call := &Collective{Template: new(Template)}
		l.Announce(1, call)
		l.Announce(2, call)
		assert.Len(t, l.Calls(RingSize), 2)
		assert.Zero(t, l.Begun())

		<-time.After(time.Second)
		c := &l.collectives
		c.entries[1].start = uint64(observe.Now())
		c.entries[2].start = uint64(observe.Now())
		assert.Zero(t, c.operation(1, false).Ahead, "the oldest")
		assert.Equal(t, time.Second, c.operation(2, false).Ahead)
		assert.Zero(t, c.operation(2+entryCount, false).Ahead, "a later use of the entry")
	})
}
