package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// A timedDriver is like TCP on a virtual interface: it knows its round trip, but not its rate.
type timedDriver struct {
	transport.Driver
	roundTrip time.Duration
}

func (d timedDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return timedTransport{Transport: tr, roundTrip: d.roundTrip}, err
}

type timedTransport struct {
	transport.Transport
	roundTrip time.Duration
}

func (t timedTransport) RoundTrip(int) time.Duration { return t.roundTrip }
func (timedTransport) LinkRate() float64             { return 0 }

// TestDefaultsTakeFewRounds runs blocking collectives in virtual time, on a network whose latency equals the
// transfer of 625 KB.
func TestDefaultsTakeFewRounds(t *testing.T) {
	const latency, bytesPerSecond = 10 * time.Millisecond, 62.5e6
	calls := []struct {
		name   string
		bytes  int // per rank
		rounds int
		copies float64 // of the bytes, which may take their time in addition
	}{
		{"AllReduce", 64, 1, 100},
		{"AllReduce", 8 << 10, 2, 2},
		{"AllReduce", 512 << 10, 2, 2},
		{"Broadcast", 32 << 10, 1, 7},
		{"Broadcast", 512 << 10, 2, 2},
		{"Reduce", 32 << 10, 1, 7},
		{"Reduce", 512 << 10, 2, 2},
		{"AllGather", 4 << 10, 1, 7},
		{"AllGather", 64 << 10, 1, 7},
		{"ReduceScatter", 64 << 10, 1, 7},
	}

	for _, hosts := range [][]int{{1, 1, 1, 1, 1, 1, 1, 1}, {1, 1, 1, 1, 1}, {2, 2, 2, 2}} {
		synctest.Test(t, func(t *testing.T) {
			network := modeledNetwork(inproc.Config{Latency: latency, Bandwidth: bytesPerSecond / float64(hosts[0])})
			cfg := using(timedDriver{network, 2 * latency})
			requireNoErrors(t, runOnHosts(t, hosts, cfg, func(ctx context.Context, g *allreduce.Group) error {
				for _, c := range calls {
					elapsed, err := timeSecondCall(ctx, g, c.name, c.bytes)
					if err != nil {
						return err
					}
					limit := float64(c.rounds)*latency.Seconds() + c.copies*float64(c.bytes)/bytesPerSecond
					assert.LessOrEqual(t, elapsed.Seconds(), 1.01*limit, "%s of %d bytes on %v", c.name, c.bytes, hosts)
				}
				return nil
			}))
		})
	}
}

// timeSecondCall returns the virtual time of a collective whose connections exist, if all ranks start it at once.
func timeSecondCall(ctx context.Context, g *allreduce.Group, name string, bytes int) (time.Duration, error) {
	var start time.Time
	for range 2 {
		const period = 500 * time.Millisecond
		start = <-time.After(time.Until(time.Now().Truncate(period).Add(period)))
		if err := callCollective[float32](ctx, g, name, callArgs{count: bytes / 4, root: 1, op: reduce.Sum}); err != nil {
			return 0, err
		}
	}
	return time.Since(start), nil
}

// TestRoundTripChangesPlansButNotBits repeats the same reductions in groups that time different round trips.
func TestRoundTripChangesPlansButNotBits(t *testing.T) {
	for _, tt := range []struct {
		hosts, ringOrder []int
		ring, exchange   string
	}{
		{[]int{1, 1, 1, 1, 1}, nil, "ring", "pairwise"},
		{[]int{1, 1, 1, 1}, []int{2, 0, 3, 1}, "ring", "pairwise"},
		{[]int{2, 2, 3, 2}, nil, "hierarchical", "hierarchical-pairwise"},
	} {
		near := reduceNoise(t, tt.hosts, tt.ringOrder, time.Microsecond)
		far := reduceNoise(t, tt.hosts, tt.ringOrder, time.Second)

		switched := 0
		for i := range near {
			assert.True(t, slices.Equal(near[i].result, far[i].result),
				"%v: %s differs between %s and %s", tt.hosts, near[i].call, near[i].algorithm, far[i].algorithm)
			if near[i].algorithm == tt.ring && far[i].algorithm == tt.exchange {
				switched++
			}
		}
		assert.GreaterOrEqual(t, switched, 6, "%v", tt.hosts)
	}
}

// A reduction is the outcome of one call on rank 0.
type reduction struct {
	call, algorithm string
	result          []byte
}

// reduceNoise runs reductions of several sizes, types and operators.
func reduceNoise(t *testing.T, hosts, ringOrder []int, roundTrip time.Duration) (all []reduction) {
	cfg := using(timedDriver{virtualNetwork(), roundTrip})
	cfg.Tuning.RingOrder = ringOrder
	requireNoErrors(t, runOnHosts(t, hosts, cfg, func(ctx context.Context, g *allreduce.Group) error {
		rnd := rankRand(1, g.Rank())
		nextHalf := func() reduce.BFloat16 { return reduce.NewBFloat16(rnd.Float32()) }

		var own []reduction
		var errs []error
		record := func(reductions []reduction, err error) {
			own = append(own, reductions...)
			errs = append(errs, err)
		}
		for block := 4; block <= 16<<10; block *= 16 {
			record(reduceThreeWays(ctx, g, generate(block*g.Size(), rnd.Float32), reduce.Sum))
		}

		count := (16 << 10) * g.Size()
		record(reduceThreeWays(ctx, g, generate(count, rnd.Float32), reduce.Avg.Wide()))
		record(reduceThreeWays(ctx, g, generate(count, rnd.Float32), reduce.Sum.Prescale(0.3)))
		record(reduceThreeWays(ctx, g, generate(count, nextHalf), reduce.Avg))
		record(reduceThreeWays(ctx, g, generate(count, nextHalf), reduce.Sum.Narrow()))

		if g.Rank() == 0 {
			all = own
		}
		return errors.Join(errs...)
	}))
	return all
}

// reduceThreeWays runs an AllReduce, a Reduce and a ReduceScatter of src.
func reduceThreeWays[T any](ctx context.Context, g *allreduce.Group, src []T, op reduce.Op) (all []reduction, err error) {
	dst := make([]T, len(src))
	for _, r := range []allreduce.Request{
		allreduce.AllReduceRequest(dst, src, op),
		allreduce.ReduceRequest(dst, src, op, 0),
		allreduce.ReduceScatterRequest(dst[:len(src)/g.Size()], src, op),
	} {
		if err := g.Do(ctx, r); err != nil {
			return nil, err
		}

		choice, _ := g.Explain(r) // Do has validated r
		all = append(all, reduction{
			call:      fmt.Sprintf("%v with %v of %d × %T", r.Collective, op, len(src), src[0]),
			algorithm: choice.Algorithm,
			result:    slices.Clone(mem.Of(dst).Bytes()),
		})
	}
	return all, nil
}

// TestRanksAgreeOnRoundTrip gives each rank another timing.
func TestRanksAgreeOnRoundTrip(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		configs := hostConfigs([]int{0, 1, 2, 3}, cfg)
		for rank, roundTrip := range []time.Duration{0, time.Microsecond, time.Millisecond, time.Second} {
			configs[rank].Drivers[1] = timedDriver{cfg.Drivers[0], roundTrip}
		}

		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			assert.Equal(t, time.Second, g.Info().RoundTrip)
			half, err := g.Split(ctx, g.Rank()/2, 0)
			if err != nil {
				return err
			}
			assert.Equal(t, time.Second, half.Info().RoundTrip)
			if err := half.Close(); err != nil {
				return err
			}
			if err := checkBasicCollectives(ctx, g); err != nil || g.Rank() == 3 {
				return err
			}

			<-time.After(time.Second) // until rank 3 has left
			shrunk, err := g.Shrink(ctx)
			if err != nil {
				return fmt.Errorf("shrink: %w", err)
			}
			defer shrunk.Close()
			assert.Equal(t, time.Millisecond, shrunk.Info().RoundTrip)
			return checkBasicCollectives(ctx, shrunk)
		}))
	})
}
