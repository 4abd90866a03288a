package sleep

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		assert.True(t, For(ctx, time.Second))
		assert.Equal(t, time.Second, time.Since(start))

		assert.False(t, For(ctx, time.Hour))
		assert.Equal(t, time.Minute, time.Since(start), "the deadline must end the sleep")

		assert.False(t, For(ctx, 0), "ctx is done, even though the time has passed too")
	})
}
