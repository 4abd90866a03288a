package main

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// A process is a running member.
type process struct {
	member

	t      *testing.T
	models chan *model // holds the oldest model that the test has not seen, and drops the others
	cancel context.CancelFunc
	done   chan error
}

func start(t *testing.T, cfg allreduce.Config, label string) *process {
	p := &process{t: t, models: make(chan *model, 1), done: make(chan error, 1)}
	p.label = label
	p.interval = time.Second
	p.onModel = func(m *model) {
		select {
		case p.models <- m:
		default:
		}
	}

	var ctx context.Context
	ctx, p.cancel = context.WithCancel(t.Context())
	go func() { p.done <- p.run(ctx, cfg) }()
	return p
}

// await returns once p has complete weights of the given step or a later one.
func (p *process) await(step int) {
	p.t.Helper()
	timeout := time.After(time.Hour) // of virtual time
	for {
		select {
		case m := <-p.models:
			require.Len(p.t, m.Weights, numWeights)
			require.EqualValues(p.t, m.Step+numWeights-1, m.Weights[numWeights-1])
			if m.Step >= step {
				return
			}
		case err := <-p.done:
			require.FailNow(p.t, "the member has stopped", "%v", err)
		case <-timeout:
			require.FailNow(p.t, "no weights have arrived", "step %d", step)
		}
	}
}

func (p *process) stop() {
	p.t.Helper()
	p.cancel()
	assert.ErrorIs(p.t, <-p.done, context.Canceled)
}

func TestMembersComeAndGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := allreduce.Config{
			Store:   rendezvous.NewMemory(),
			Drivers: []transport.Driver{inproc.NewNetwork(inproc.Config{})},
			Logger:  slog.New(slog.DiscardHandler),
		}
		defer cfg.Store.Close()

		first := start(t, cfg, workerLabel)
		trainer := start(t, cfg, trainerLabel)
		first.await(1)

		second := start(t, cfg, workerLabel)
		second.await(1)

		first.stop()
		second.await(second.current.Load().Step + 3)

		// The worker keeps its weights while there is no trainer, and then follows the next one.
		trainer.stop()
		kept := second.current.Load()
		require.NotNil(t, kept)
		trainer = start(t, cfg, trainerLabel)
		second.await(kept.Step + 3)

		trainer.stop()
		second.stop()
	})
}
