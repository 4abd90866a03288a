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
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// TestDefaultDriversInProcess checks that ranks in one process select the in-process transport.
func TestDefaultDriversInProcess(t *testing.T) {
	leak.Check(t)
	cfg := allreduce.Config{Drivers: allreduce.DefaultDrivers()}
	requireNoErrors(t, runGroup(t, 3, cfg, func(ctx context.Context, g *allreduce.Group) error {
		if i := g.Info(); i.Transport != "inproc" || i.Reason != "all 3 ranks are in one process" {
			return fmt.Errorf("unexpected transport %s (%s)", i.Transport, i.Reason)
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 100_000), reduce.Sum)
	}))
}

// TestTransportOrder checks that ranks with different preferences agree on a transport.
func TestTransportOrder(t *testing.T) {
	leak.Check(t)
	n, s := inproc.NewNetwork(inproc.Config{}), tcp.New(tcp.Config{Listen: "127.0.0.1"})
	requireNoErrors(t, joinAll(t, using(s, n), using(n, s)))
}

func TestNoTransportInCommon(t *testing.T) {
	leak.Check(t)
	n, s := inproc.NewNetwork(inproc.Config{}), tcp.New(tcp.Config{Listen: "127.0.0.1"})
	for rank, err := range joinAll(t, using(s), using(n)) {
		if !errors.Is(err, allreduce.ErrConfigMismatch) || !strings.Contains(err.Error(), "tcp: unavailable on rank 1") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// TestConnectFallback checks that if a transport cannot connect all ranks, they all fall back to
// the next one and report the cause.
func TestConnectFallback(t *testing.T) {
	leak.Check(t)
	const short = 200 * time.Millisecond
	lossy := faultyDriver{drop: func(int, int) bool { return true }}
	unroutable := faultyDriver{dial: func(rank, peer int) error { // ranks 0 and 2 are not ring neighbors
		if rank == 0 && peer == 2 {
			return errors.New("no route")
		}
		return nil
	}}
	smallMTU := faultyDriver{drop: func(rank, bytes int) bool { return rank == 1 && bytes > 1500 }}
	for name, c := range sampleMap(testenv.Rand(t), 1, map[string]struct {
		drivers     []transport.Driver
		peerTimeout time.Duration // short if the test waits for it
		want        string
		reason      []string
	}{
		"no fault": {withFaults(faultyDriver{}), time.Minute, "faulty0", nil},
		"all messages lost": {withFaults(lossy), short, "tcp",
			[]string{"faulty0: rank ", "timed out after 300ms: no response from rank"}},
		"two fallbacks": {withFaults(lossy, lossy), short, "tcp", []string{"faulty0: rank ", "faulty1: rank "}},
		"one pair unreachable": {withFaults(unroutable), time.Minute, "tcp",
			[]string{"faulty0: rank 0 ", "connect to rank 2 ", "no route"}},
		"large messages lost": {withFaults(smallMTU), short, "tcp", []string{"no response from rank"}},
	}) {
		t.Run(name, func(t *testing.T) {
			cfg := allreduce.Config{Drivers: c.drivers, PeerTimeout: c.peerTimeout}
			requireNoErrors(t, runGroup(t, 4, cfg, func(ctx context.Context, g *allreduce.Group) error {
				i := g.Info()
				for _, reason := range c.reason {
					if !strings.Contains(i.Reason, reason) {
						return fmt.Errorf("reason %q does not contain %q", i.Reason, reason)
					}
				}
				if i.Transport != c.want {
					return fmt.Errorf("unexpected transport %s (%s)", i.Transport, i.Reason)
				}
				return allreduce.AllReduce(ctx, g, reducetest.Noise(g.Rank(), 100_000), reduce.Sum)
			}))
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

// defaultsOnHosts returns configurations with the default drivers and rank r on emulated host
// hostOf[r].
func defaultsOnHosts(hostOf ...int) (configs []allreduce.Config) {
	for _, host := range hostOf {
		list := allreduce.DefaultDrivers()
		for i, d := range list {
			if d.Name() == "inproc" || d.Name() == "shm" {
				list[i] = hostDriver{d, host}
			}
		}
		configs = append(configs, using(list...))
	}
	return configs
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

func TestTransportVariable(t *testing.T) {
	leak.Check(t)
	for value, want := range map[string]string{"": "inproc", "auto": "inproc", "tcp": "tcp", "shm": "shm", "shm, tcp,shm": "shm"} {
		t.Setenv("RINGO_TRANSPORT", value)
		requireNoErrors(t, runRanks(t, make([]allreduce.Config, 2), wantTransport(want)))
	}
	t.Setenv("RINGO_TRANSPORT", "shm,tcp")
	requireNoErrors(t, runRanks(t, defaultsOnHosts(0, 0, 1), wantTransport("shm+tcp")))

	// A required transport that fails must not fall back to TCP.
	configs := shmHostConfigs([]int{0, 1}, allreduce.Config{})
	for i := range configs {
		configs[i].Drivers = append(configs[i].Drivers, fakeDriver{"verbs", errors.New("port is down")})
	}
	for value, want := range map[string]string{
		"verbs":     "port is down",
		"shm,verbs": "port is down",
		"shm,rdma":  "port is down",
		"shm":       "no transport connects all ranks",
		"udp":       `no transport "udp"`,
		"inproc":    `no transport "inproc"`, // not in Config.Drivers
	} {
		t.Setenv("RINGO_TRANSPORT", value)
		for _, err := range joinAll(t, configs...) {
			assert.ErrorContains(t, err, want, "RINGO_TRANSPORT=%s", value)
		}
	}
}

// fakeDriver fails to open with err. If err is nil, it is TCP under another name.
type fakeDriver struct {
	name string
	err  error
}

func (d fakeDriver) Name() string { return d.name }

func (d fakeDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if d.err != nil {
		return nil, d.err
	}
	return drivers()["tcp"]().Open(ctx, id)
}

type fakeHardwareDriver struct {
	fakeDriver
	present bool
}

func (d fakeHardwareDriver) HasHardware() bool { return d.present }

// TestFallbackWarning checks that a job logs exactly one warning, with the cause, if a preferred
// transport fails to open, and none if no host could have used it.
func TestFallbackWarning(t *testing.T) {
	leak.Check(t)
	var (
		working     = fakeHardwareDriver{fakeDriver{"fast", nil}, true}
		broken      = fakeHardwareDriver{fakeDriver{"fast", fmt.Errorf("%w: port is down", transport.ErrNotSupported)}, true}
		absent      = fakeHardwareDriver{fakeDriver{"fast", errors.New("no device")}, false}
		denied      = fakeDriver{"fast", errors.New("denied by the sandbox")}
		unsupported = fakeDriver{"fast", transport.ErrNotSupported}
	)
	type byRank = []transport.Driver
	for name, c := range map[string]struct {
		drivers   byRank
		preferTCP bool
		transport string
		warning   string // a regular expression, or "" for no warning
	}{
		"working":                {byRank{working, working, working}, false, "fast", ""},
		"absent":                 {byRank{absent, absent, absent}, false, "tcp", ""},
		"broken":                 {byRank{broken, broken, broken}, false, "tcp", "rank=0 .*port is down"},
		"broken on one rank":     {byRank{working, broken, working}, false, "tcp", "rank=1 .*port is down"},
		"absent on one rank":     {byRank{working, working, absent}, false, "tcp", "rank=2 .*no device"},
		"absent or broken":       {byRank{absent, absent, broken}, false, "tcp", "rank=2 .*port is down"},
		"broken but not needed":  {byRank{broken, broken, broken}, true, "tcp", ""},
		"software failure":       {byRank{denied, denied, denied}, false, "tcp", "denied by the sandbox"},
		"unsupported on this OS": {byRank{unsupported, unsupported, unsupported}, false, "tcp", ""},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
			var configs []allreduce.Config
			for _, d := range c.drivers {
				list := []transport.Driver{d, drivers()["tcp"]()}
				if c.preferTCP {
					slices.Reverse(list)
				}
				configs = append(configs, allreduce.Config{Drivers: list, Logger: logger, Token: []byte("secret-token-for-tests")})
			}
			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				sub, err := g.Split(ctx, 0, 0) // must not repeat the warning
				if err != nil {
					return err
				}
				return errors.Join(wantTransport(c.transport)(ctx, g), sub.Close())
			}))
			if c.warning == "" {
				assert.Empty(t, log.String())
			} else {
				assert.Regexp(t, `^.*transport fast .*falling back to tcp.*`+c.warning+`.*\n$`, log.String())
			}
		})
	}
}
