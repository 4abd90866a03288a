package flight_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/observe"
)

func TestGuardLogsTheFirstPanic(t *testing.T) {
	var log strings.Builder
	guarded := flight.Guard(observer{f: func(e observe.Event) {
		if e.Err != nil {
			panic(e.Err)
		}
	}}, slog.New(slog.NewTextHandler(&log, nil)))

	for _, err := range []error{nil, errors.New("first bug"), errors.New("second bug")} {
		guarded.Observe(t.Context(), observe.Event{Group: &observe.Group{}, Err: err})
	}
	assert.Equal(t, 1, strings.Count(log.String(), "Config.Observer panicked"))
	assert.Contains(t, log.String(), "first bug")
}

// TestGuardWithoutObserver checks that a group without an observer does not time its small operations.
func TestGuardWithoutObserver(t *testing.T) {
	assert.Nil(t, flight.Guard(nil, slog.Default()))
}
