package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// unmappableDriver is a shared-memory driver that finds out only in Map that it cannot be used.
type unmappableDriver struct{ transport.Driver }

func (d unmappableDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return unmappableTransport{tr.(sharedTransport)}, nil
}

type unmappableTransport struct{ sharedTransport }

func (unmappableTransport) Map(context.Context, map[int]string, int) error {
	return fmt.Errorf("%w: no space left", transport.ErrNotSupported)
}

// logWarnings makes all ranks write their warnings to the result, one per line.
func logWarnings(configs []allreduce.Config) *strings.Builder {
	logged := new(strings.Builder)
	logger := slog.New(slog.NewTextHandler(logged, &slog.HandlerOptions{Level: slog.LevelWarn}))
	for rank := range configs {
		configs[rank].Logger = logger
	}
	return logged
}

// checkSmallAndLargeCollectives runs collectives as steps and in the pipelined protocol.
func checkSmallAndLargeCollectives(ctx context.Context, g *allreduce.Group) error {
	if err := checkBasicCollectives(ctx, g); err != nil {
		return err
	}
	return checkBasicCollectivesOfLength(ctx, g, 40_000)
}

// checkGroupAndDescendants calls check for g, for a subgroup of all ranks, and for what remains of g
// without rank 0.
func checkGroupAndDescendants(ctx context.Context, g *allreduce.Group, check rankFunc) error {
	if err := check(ctx, g); err != nil {
		return err
	}

	sub, err := g.Split(ctx, 0, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(check(ctx, sub), sub.Close(), g.Barrier(ctx)); err != nil {
		return fmt.Errorf("after Split: %w", err)
	}

	// Shrink waits for rank 0 to close. Excluding it instead could evict it from the barrier.
	if g.Rank() == 0 {
		return nil
	}
	next, err := g.Shrink(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(check(ctx, next), next.Close()); err != nil {
		return fmt.Errorf("after Shrink: %w", err)
	}
	return nil
}

// TestFallbackWithSeveralRanksPerHost checks that every kind of fallback leaves the shared memory usable,
// lasts through Split and Shrink, and causes one warning.
func TestFallbackWithSeveralRanksPerHost(t *testing.T) {
	testenv.Long(t)
	lossy := faultyDriver{drop: func(int, int) bool { return true }}
	unroutable := faultyDriver{dial: func(_, peer int) error {
		if peer == 3 {
			return errors.New("no route")
		}
		return nil
	}}
	lowLimit := &pinningDriver{Driver: fakeDriver{name: "fast"}, maxRegion: 64 << 10} // enough for the test messages

	cases := map[string]struct {
		network     []transport.Driver
		unmappable  bool
		peerTimeout time.Duration
		transport   string // expected
		warning     string // expected, as a regular expression
	}{
		"cannot open": {
			network:   []transport.Driver{fakeDriver{"fast", errors.New("port is down")}, tcpDriver()},
			transport: "shm+tcp",
			warning:   "fast is unavailable, falling back to tcp.*port is down",
		},
		"cannot dial": {
			network:   withFaults(unroutable),
			transport: "shm+tcp",
			warning:   "faulty0 cannot connect all ranks, falling back to tcp.*no route",
		},
		"messages lost": {
			network:     withFaults(lossy),
			peerTimeout: time.Second, // Join gives up after 1.5 of them
			transport:   "shm+tcp",
			warning:     "faulty0 cannot connect all ranks, falling back to tcp.*no response",
		},
		"cannot pin scratch memory": {
			network:   []transport.Driver{lowLimit, tcpDriver()},
			transport: "shm+tcp",
			warning:   "fast cannot connect all ranks, falling back to tcp.*registration limit exceeded",
		},
		"cannot map": {
			network:    []transport.Driver{tcpDriver()},
			unmappable: true,
			transport:  "tcp",
			warning:    "cannot share memory.*no space left",
		},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			if c.peerTimeout != 0 {
				testenv.NeedTimed(t) // TestConnectFallback loses messages in virtual time
			}
			leak.Check(t)
			hostOf := []int{0, 0, 1, 1}
			configs := sameConfigs(len(hostOf), allreduce.Config{PeerTimeout: c.peerTimeout})
			logged := logWarnings(configs)
			for rank, host := range hostOf {
				var memory transport.Driver = hostDriver{shmDriver(), host}
				if c.unmappable {
					memory = unmappableDriver{memory}
				} else {
					configs[rank].Tuning.Algorithm = "allreduce:hierarchical"
				}
				configs[rank].Drivers = slices.Insert(slices.Clone(c.network), 0, memory)
			}

			check := func(ctx context.Context, g *allreduce.Group) error {
				assert.Equal(t, c.transport, g.Info().Transport)
				return checkSmallAndLargeCollectives(ctx, g)
			}
			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				return checkGroupAndDescendants(ctx, g, check)
			}))
			assert.Regexp(t, `^.*`+c.warning+`.*\n$`, logged.String())
		})
	}
}

// TestReplacementDoesNotRepeatWarning checks that a new rank 0 learns from the others that the job has
// warned of a fallback, although the group tests the transport again when it grows.
func TestReplacementDoesNotRepeatWarning(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	unroutable := faultyDriver{dial: func(int, int) error { return errors.New("no route") }}
	configs := hostConfigs([]int{0, 0, 1, 1}, using(withFaults(unroutable)...))
	logged := logWarnings(configs)
	store := rdzv.NewMemory()
	for rank := range configs {
		configs[rank].Store = store.Client()
	}

	replacement := configs[0]
	replacement.WorldSize = len(configs)
	replacement.Store = store.Client()
	defer replacement.Store.Close()

	shrunk := make(chan struct{})
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 0 {
			if err := g.Close(); err != nil {
				return err
			}
			select {
			case <-shrunk:
				return joinAndRun(ctx, replacement, checkSmallAndLargeCollectives)
			case <-ctx.Done():
				return ctx.Err()
			}
		}

		survivors, err := g.Shrink(ctx) // excluding rank 0 could evict it before its Join has returned
		if err != nil {
			return err
		}
		defer survivors.Close()
		if g.Rank() == 1 {
			close(shrunk)
		}

		grown := survivors
		for grown == survivors { // until the replacement is waiting
			grown, err = survivors.Grow(ctx)
			if err != nil {
				return err
			}
		}
		assert.Equal(t, g.Rank(), grown.Rank())
		return errors.Join(checkSmallAndLargeCollectives(ctx, grown), grown.Close())
	}))
	assert.Equal(t, 1, strings.Count(logged.String(), "falling back to tcp"), logged.String())
}
