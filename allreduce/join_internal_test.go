package allreduce

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// A look for a debugger reads a file for each local rank. A large job must put it off, but still wait for a
// rank at a breakpoint.
func TestJoinTimeoutLooksForDebuggers(t *testing.T) {
	for size, wantLooks := range map[int]int32{8: 3, 1024: 0} {
		synctest.Test(t, func(t *testing.T) {
			var looks atomic.Int32
			c := Config{WorldSize: size, JoinTimeout: 8 * time.Minute}
			ctx, cancel := c.withJoinTimeout(t.Context(), func() bool {
				looks.Add(1)
				return true
			})
			defer cancel()

			<-time.After(c.JoinTimeout/2 - time.Second)
			assert.Equal(t, wantLooks, looks.Load(), "%d ranks", size)

			<-time.After(10 * c.JoinTimeout)
			assert.NoError(t, ctx.Err(), "%d ranks", size)
		})
	}
}
