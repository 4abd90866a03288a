package main

import (
	"context"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/recoverytest"
)

func TestRecovery(t *testing.T) {
	recoverytest.Run(t, 1, func(ctx context.Context, job *ddp.Job, dir string, weights []float64) error {
		return resumeAndTrain(ctx, job, dir, weights, 30, 100*time.Microsecond)
	})
}
