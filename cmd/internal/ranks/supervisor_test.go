package ranks

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/control/notify"
)

func TestRepeatedSignalCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Supervisor{Remote: noRemote{}, SignalGrace: time.Hour}
		c.handleSignal(syscall.SIGTERM)

		<-time.After(time.Second)
		c.handleSignal(syscall.SIGTERM)
		assert.Equal(t, terminating, c.state)

		<-time.After(time.Nanosecond)
		c.handleSignal(syscall.SIGTERM)
		assert.Equal(t, killed, c.state)
	})
}

// A finishedSpare has got ErrFinished from Join, and keeps running.
type finishedSpare struct{ Process }

func (finishedSpare) Part() notify.State  { return notify.State{Finished: true} }
func (finishedSpare) Stop(syscall.Signal) {}

func TestFinishedSpareGetsGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Supervisor{Ranks: 2, Spares: 1, FailureGrace: time.Minute}
		c.processes = []*supervised{nil, {Process: finishedSpare{}, extra: true}}
		start := time.Now()
		for c.finishIfOver(); c.state == finishing; c.handleDeadline() {
			<-time.After(time.Until(c.deadline))
		}
		assert.Equal(t, terminating, c.state)
		assert.Equal(t, time.Minute, time.Since(start))
	})
}
