package ranks

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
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
