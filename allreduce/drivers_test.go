package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

// TestDefaultDriversInProcess checks that ranks in one process select the in-process transport.
func TestDefaultDriversInProcess(t *testing.T) {
	leak.Check(t)
	cfg := allreduce.Config{Drivers: allreduce.DefaultDrivers()}
	requireNoErrors(t, runGroup(t, 3, cfg, func(ctx context.Context, g *allreduce.Group) error {
		assert.Equal(t, "inproc", g.Info().Transport)
		assert.Equal(t, "all 3 ranks are in one process", g.Info().Reason)
		return allreduce.AllReduce(ctx, g, make([]float32, 100_000), reduce.Sum)
	}))
}

// TestTransportOrder checks that ranks with different preferences agree on a transport.
func TestTransportOrder(t *testing.T) {
	leak.Check(t)
	memory := inprocDriver()
	sockets := tcpDriver()
	requireNoErrors(t, joinAll(t, using(sockets, memory), using(memory, sockets)))
}

func TestNoTransportInCommon(t *testing.T) {
	leak.Check(t)
	for rank, err := range joinAll(t, using(tcpDriver()), using(inprocDriver())) {
		assert.ErrorIs(t, err, allreduce.ErrConfigMismatch, "rank %d", rank)
		assert.ErrorContains(t, err, "tcp: unavailable on rank 1", "rank %d", rank)
	}
}

// TestConnectFallback checks that if a transport cannot connect all ranks, they all fall back to
// the next one and report the cause.
func TestConnectFallback(t *testing.T) {
	lossy := faultyDriver{drop: func(int, int) bool { return true }}
	smallMTU := faultyDriver{drop: func(rank, bytes int) bool { return rank == 1 && bytes > 1500 }}
	unroutable := faultyDriver{dial: func(rank, peer int) error { // ranks 0 and 2 are not ring neighbors
		if rank == 0 && peer == 2 {
			return errors.New("no route")
		}
		return nil
	}}

	// Join gives up on lost messages after 1.5 peer timeouts.
	cases := map[string]struct {
		faults        []faultyDriver
		wantTransport string
		wantInReason  []string
	}{
		"no fault": {
			faults:        []faultyDriver{{}},
			wantTransport: "faulty0",
		},
		"all messages lost": {
			faults:        []faultyDriver{lossy},
			wantTransport: "network",
			wantInReason:  []string{"faulty0: rank ", "timed out after 15s: no response from rank"},
		},
		"two fallbacks": {
			faults:        []faultyDriver{lossy, lossy},
			wantTransport: "network",
			wantInReason:  []string{"faulty0: rank ", "faulty1: rank "},
		},
		"one pair unreachable": {
			faults:        []faultyDriver{unroutable},
			wantTransport: "network",
			wantInReason:  []string{"faulty0: rank 0 ", "connect to rank 2 ", "no route"},
		},
		"large messages lost": {
			faults:        []faultyDriver{smallMTU},
			wantTransport: "network",
			wantInReason:  []string{"no response from rank"},
		},
	}

	for name, c := range sorted(cases) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.Drivers = withFaultsOn(virtualNetwork, c.faults...)
				requireNoErrors(t, runGroup(t, 4, cfg, func(ctx context.Context, g *allreduce.Group) error {
					info := g.Info()
					assert.Equal(t, c.wantTransport, info.Transport, info.Reason)
					for _, text := range c.wantInReason {
						assert.Contains(t, info.Reason, text)
					}
					return allreduce.AllReduce(ctx, g, reducetest.Noise(g.Rank(), 100_000), reduce.Sum)
				}))
			})
		})
	}
}

// wantTransport returns a rank body that checks the selected transport and runs a collective on it.
func wantTransport(name string) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		if info := g.Info(); info.Transport != name {
			return fmt.Errorf("transport is %s (%s), want %s", info.Transport, info.Reason, name)
		}
		return checkSum(ctx, g, make([]int, 10_000), 1)
	}
}

// TestDefaultDriversBetweenHosts checks that hosts use RDMA if they have a device, and TCP otherwise.
func TestDefaultDriversBetweenHosts(t *testing.T) {
	for _, name := range []string{"verbs", "tcp"} {
		t.Run(name, func(t *testing.T) {
			if name == "verbs" {
				needVerbs(t)
			} else if verbsDriver().Check() == nil {
				t.Skip("this host has an RDMA device")
			}

			requireNoErrors(t, runRanks(t, defaultsOnHosts(0, 1), wantTransport(name)))
			requireNoErrors(t, runRanks(t, defaultsOnHosts(0, 0, 1), wantTransport("inproc+"+name)))
		})
	}
}

// TestTransportVariable checks that RINGO_TRANSPORT restricts the drivers.
func TestTransportVariable(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	transportByValue := map[string]string{
		"":             "inproc",
		"auto":         "inproc",
		"tcp":          "tcp",
		"shm":          "shm",
		"shm, tcp,shm": "shm", // spaces and duplicates are allowed
	}
	for value, want := range transportByValue {
		t.Setenv("RINGO_TRANSPORT", value)
		requireNoErrors(t, runRanks(t, sameConfigs(2, allreduce.Config{}), wantTransport(want)))
	}

	t.Setenv("RINGO_TRANSPORT", "shm,tcp")
	requireNoErrors(t, runRanks(t, defaultsOnHosts(0, 0, 1), wantTransport("shm+tcp")))

	// A required transport that fails must not fall back to TCP.
	configs := shmHostConfigs([]int{0, 1}, allreduce.Config{})
	for i := range configs {
		configs[i].Drivers = append(configs[i].Drivers, fakeDriver{"verbs", errors.New("port is down")})
	}
	errorByValue := map[string]string{
		"verbs":     "port is down",
		"shm,verbs": "port is down",
		"shm,rdma":  "port is down",
		"shm":       "no transport connects all ranks",
		"udp":       `no transport "udp"`,
		"inproc":    `no transport "inproc"`, // not in Config.Drivers
	}
	for value, want := range errorByValue {
		t.Setenv("RINGO_TRANSPORT", value)
		for _, err := range joinAll(t, configs...) {
			assert.ErrorContains(t, err, want, "RINGO_TRANSPORT=%s", value)
		}
	}
}

// A fakeHardwareDriver is a fakeDriver that needs a device, like the RDMA driver.
type fakeHardwareDriver struct {
	fakeDriver
	present bool
}

func (d fakeHardwareDriver) HasHardware() bool { return d.present }

// TestFallbackWarning checks that a job logs exactly one warning, with the cause, if a preferred
// transport fails to open, and none if no host could have used it.
func TestFallbackWarning(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)

	// The states of a preferred transport named "fast".
	var (
		working     = fakeHardwareDriver{fakeDriver{"fast", nil}, true}
		broken      = fakeHardwareDriver{fakeDriver{"fast", fmt.Errorf("%w: port is down", transport.ErrNotSupported)}, true}
		absent      = fakeHardwareDriver{fakeDriver{"fast", errors.New("no device")}, false}
		denied      = fakeDriver{"fast", errors.New("denied by the sandbox")}
		unsupported = fakeDriver{"fast", transport.ErrNotSupported}
	)
	type byRank = []transport.Driver
	cases := map[string]struct {
		fast      byRank
		preferTCP bool
		transport string // expected
		warning   string // expected, as a regular expression, or "" for none
	}{
		"working":                {fast: byRank{working, working, working}, transport: "fast"},
		"absent":                 {fast: byRank{absent, absent, absent}, transport: "tcp"},
		"broken":                 {fast: byRank{broken, broken, broken}, transport: "tcp", warning: "rank=0 .*port is down"},
		"broken on one rank":     {fast: byRank{working, broken, working}, transport: "tcp", warning: "rank=1 .*port is down"},
		"absent on one rank":     {fast: byRank{working, working, absent}, transport: "tcp", warning: "rank=2 .*no device"},
		"absent or broken":       {fast: byRank{absent, absent, broken}, transport: "tcp", warning: "rank=2 .*port is down"},
		"broken but not needed":  {fast: byRank{broken, broken, broken}, preferTCP: true, transport: "tcp"},
		"software failure":       {fast: byRank{denied, denied, denied}, transport: "tcp", warning: "denied by the sandbox"},
		"unsupported on this OS": {fast: byRank{unsupported, unsupported, unsupported}, transport: "tcp"},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			var logged strings.Builder
			configs := sameConfigs(len(c.fast), allreduce.Config{
				Logger: slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelWarn})),
			})
			for rank, fast := range c.fast {
				configs[rank].Drivers = []transport.Driver{fast, tcpDriver()}
				if c.preferTCP {
					slices.Reverse(configs[rank].Drivers)
				}
			}

			checkTransport := wantTransport(c.transport)
			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				sub, err := g.Split(ctx, 0, 0) // must not repeat the warning
				if err != nil {
					return err
				}
				assert.NoError(t, checkTransport(ctx, g))
				return sub.Close()
			}))

			if c.warning == "" {
				assert.Empty(t, logged.String())
			} else {
				oneLine := `^.*transport fast .*falling back to tcp.*` + c.warning + `.*\n$`
				assert.Regexp(t, oneLine, logged.String())
			}
		})
	}
}

func TestUncomparableTransport(t *testing.T) {
	config := using(uncomparableDriver{sendSpy{Driver: inprocDriver()}})
	for _, err := range joinAll(t, config, config) {
		assert.ErrorContains(t, err, "is not comparable")
	}
}

// A holdingDriver wraps the transports of a driver in one that delays completions.
type holdingDriver struct{ transport.Driver }

func (d holdingDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return transporttest.Faulty(tr, transporttest.Faults{HoldPolls: 1}), nil
}

// If a wrapper hides the shared memory of one rank, all ranks must pass messages.
func TestOneRankWrapsTransport(t *testing.T) {
	network := inproc.NewNetwork(inproc.Config{})
	configs := sameConfigs(3, allreduce.Config{Drivers: []transport.Driver{network}})
	configs[1].Drivers = []transport.Driver{holdingDriver{network}}

	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		assert.Contains(t, g.Info().Reason, "rank 1 wraps the transport")

		x := []int{g.Rank()}
		err := allreduce.AllReduce(ctx, g, x, reduce.Sum)
		assert.Equal(t, []int{3}, x)
		return err
	}))
}
