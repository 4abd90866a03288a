package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"os/exec"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// needTwoCPUs returns the first two CPUs that the test may use without limits.
func needTwoCPUs(t *testing.T) []int {
	allowance := hostinfo.ReadAllowance()
	cpus := allowance.Mask.List()
	usable := len(cpus)
	for _, q := range allowance.Quotas {
		usable = min(usable, q.MilliCPUs/hostinfo.WholeCPU)
	}
	if usable < 2 {
		testenv.Missing(t, "cpus", "fewer than two are usable")
	}
	return cpus[:2]
}

// boundTo calls f on a thread that is bound to cpu. Processes that f starts inherit the binding.
func boundTo(cpu int, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	var previous, one unix.CPUSet
	one.Set(cpu)
	if err := unix.SchedGetaffinity(0, &previous); err != nil {
		return err
	}
	if err := unix.SchedSetaffinity(0, &one); err != nil {
		return err
	}
	err := f()
	return errors.Join(err, unix.SchedSetaffinity(0, &previous))
}

// hostRecorder is a driver that counts the transports that it opens, and those that are told of want.
type hostRecorder struct {
	transport.Driver
	want         transport.Host
	opened, told atomic.Int32
}

func (d *hostRecorder) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	d.opened.Add(1)
	return hostRecorderTransport{Transport: tr, driver: d}, nil
}

type hostRecorderTransport struct {
	transport.Transport
	driver *hostRecorder
}

func (t hostRecorderTransport) SetHost(h transport.Host) {
	if h == t.driver.want {
		t.driver.told.Add(1)
	}
}

// TestHostOfBoundRanks checks that a group, its subgroups and all their transports see the same host.
func TestHostOfBoundRanks(t *testing.T) {
	cpus := needTwoCPUs(t)
	knowsGroup := hostinfo.ReadAllowance().Group != ""
	tests := []struct {
		name  string
		cpuOf []int
		want  transport.Host
	}{
		{"separate CPUs", cpus, transport.Host{Ranks: 2, CPUs: 2, YieldSuffices: knowsGroup}},
		{"same CPU", []int{cpus[1], cpus[1]}, transport.Host{Ranks: 2, CPUs: 1, YieldSuffices: knowsGroup}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			driver := &hostRecorder{Driver: tcpDriver(), want: test.want}
			run := func(ctx context.Context, g *allreduce.Group) error {
				assert.Equal(t, test.want, g.Info().Host)
				if err := g.Do(ctx, exchangeRequest([]int32{0}, []int32{1}, 1-g.Rank())); err != nil {
					return err
				}

				alone, err := g.Split(ctx, g.Rank(), 0)
				if err != nil {
					return err
				}
				assert.Equal(t, test.want, alone.Info().Host)
				return alone.Close()
			}

			store := rdzv.NewMemory()
			requireNoErrors(t, concurrently(2, func(rank int) error {
				c := using(driver)
				c.Rank = rank
				c.WorldSize = 2
				c.Logger = discard
				c.Store = store.Client()
				defer c.Store.Close()
				return boundTo(test.cpuOf[rank], func() error { return joinAndRun(t.Context(), c, run) })
			}))
			assert.Equal(t, driver.opened.Load(), driver.told.Load())
		})
	}
}

// TestBindingDoesNotChangeResults compares this process with a copy that is bound to one CPU from its
// start, and so has another runtime.NumCPU and GOMAXPROCS.
func TestBindingDoesNotChangeResults(t *testing.T) {
	testenv.Long(t)
	const wantVariable = "UNBOUND_RESULTS"
	if want, isCopy := os.LookupEnv(wantVariable); isCopy {
		require.Equal(t, 1, runtime.NumCPU())
		assert.Equal(t, want, plansAndSums(t))
		return
	}

	cpus := needTwoCPUs(t)
	bound := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	bound.Env = append(os.Environ(), wantVariable+"="+plansAndSums(t))
	var output []byte
	err := boundTo(cpus[0], func() (err error) {
		output, err = bound.CombinedOutput()
		return err
	})
	assert.NoError(t, err, "%s", output)
}

// plansAndSums returns a line for each of several sums, with the tuner's choices and a hash of the result.
func plansAndSums(t *testing.T) string {
	layouts := [][]allreduce.Config{
		sameConfigs(2, using(tcpDriver())),
		sameConfigs(4, using(tcpDriver())),
		shmHostConfigs([]int{0, 0, 1, 1}, allreduce.Config{}),
	}

	var lines []byte
	for _, configs := range layouts {
		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			for n := 16; n <= 256<<10; n *= 4 {
				x := reducetest.Noise(g.Rank(), n)
				request := allreduce.AllReduceRequest(x, x, reduce.Sum)
				choice, err := g.Explain(request)
				if err != nil {
					return err
				}
				if err := g.Do(ctx, request); err != nil {
					return err
				}

				if g.Rank() == 0 {
					hash := fnv.New64()
					hash.Write(mem.Of(x).Bytes())
					lines = fmt.Appendf(lines, "%d ranks, %d elements: %s, %d ns, depth %d, sum %x\n",
						g.Size(), n, choice.Algorithm, choice.CostNS, g.Info().Depth, hash.Sum64())
				}
			}
			return nil
		}))
	}
	return string(lines)
}
