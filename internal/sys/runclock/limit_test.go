package runclock

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestLimitExpiresLikeADeadlineAfterItsPause(t *testing.T) {
	for _, pause := range []time.Duration{0, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			cause := errors.New("too late")
			ctx, cancel := WithLimit(t.Context(), time.Minute, cause, func() bool { return time.Since(start) <= pause })
			defer cancel()
			derived, cancelDerived := context.WithCancel(ctx)
			defer cancelDerived()
			assert.Equal(t, time.Minute, Remaining(derived, time.Hour))

			<-derived.Done()
			assert.Equal(t, pause+time.Minute, time.Since(start))
			assert.Equal(t, context.DeadlineExceeded, derived.Err())
			assert.Equal(t, cause, context.Cause(derived))
		})
	}
}

func TestPausedLimitEndsWithItsParent(t *testing.T) {
	parent, cancelParent := context.WithCancel(t.Context())
	ctx, cancel := WithLimit(parent, time.Minute, nil, func() bool { return true })
	defer cancel()

	cancelParent()
	assert.Equal(t, context.Canceled, ctx.Err())
	<-ctx.Done()
}
