package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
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

func (t timedTransport) RoundTrip() time.Duration { return t.roundTrip }
func (timedTransport) LinkRate() float64          { return 0 }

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

// TestRoundTripChangesPlansButNotBits repeats the same sums in groups that time different round trips.
func TestRoundTripChangesPlansButNotBits(t *testing.T) {
	for _, hosts := range [][]int{{1, 1, 1, 1, 1}, {2, 2, 3, 2}} {
		nearPlans, nearSums := sumNoise(t, hosts, time.Microsecond)
		farPlans, farSums := sumNoise(t, hosts, time.Second)
		assert.NotEqual(t, nearPlans, farPlans, "hosts %v", hosts)
		assert.True(t, slices.Equal(nearSums, farSums), "hosts %v: the sums of %v and %v differ", hosts, nearPlans, farPlans)
	}
}

// sumNoise returns the algorithms and rank 0's results for reductions of several sizes.
func sumNoise(t *testing.T, hosts []int, roundTrip time.Duration) (algorithms []string, sums []float32) {
	cfg := using(timedDriver{virtualNetwork(), roundTrip})
	requireNoErrors(t, runOnHosts(t, hosts, cfg, func(ctx context.Context, g *allreduce.Group) error {
		rnd := rankRand(1, g.Rank())
		for count := 16; count <= 64<<10; count *= 4 {
			src := generate(count, rnd.Float32)
			dst := make([]float32, count)
			requests := []allreduce.Request{
				allreduce.AllReduceRequest(dst, src, reduce.Sum),
				allreduce.ReduceRequest(dst, src, reduce.Sum, 0),
			}
			for _, r := range requests {
				if err := g.Do(ctx, r); err != nil {
					return err
				}
				if g.Rank() == 0 {
					choice, _ := g.Explain(r) // Do has validated r
					algorithms = append(algorithms, choice.Algorithm)
					sums = append(sums, dst...)
				}
			}
		}
		return nil
	}))
	return algorithms, sums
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
