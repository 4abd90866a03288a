package allreduce_test

// The tests of this package run ranks as goroutines. This file forms their groups (start with
// runRanks) and has the checks that many tests share. fakes_test.go has the drivers that inject faults,
// virtual_test.go the setup for virtual time, and random_test.go the sampling that keeps -short fast.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// rankFunc is the body of one rank. It does not run on the test's goroutine, so it may use package
// assert but not require.
type rankFunc = func(ctx context.Context, g *allreduce.Group) error

// discard suppresses log output.
var discard = slog.New(slog.DiscardHandler)

// runRanks forms a group with one rank per configuration. Each rank runs f on its own goroutine and
// closes the group. runRanks returns the errors by rank, which may come from Join, f or Close.
//
// It sets Rank and WorldSize. Store and Logger default to a store in memory and to discard.
func runRanks(t testing.TB, configs []allreduce.Config, f rankFunc) []error {
	t.Helper()
	return runRanksAt(t, nil, configs, f)
}

// runRanksAt is like runRanks, but gives each rank its own value of RINGO_PLACE, unless places is nil.
func runRanksAt(t testing.TB, places []string, configs []allreduce.Config, f rankFunc) []error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()

	var environment sync.Mutex
	store := rdzv.NewMemory()
	return concurrently(len(configs), func(rank int) error {
		c := configs[rank]
		c.Rank = rank
		c.WorldSize = len(configs)
		if c.Logger == nil {
			c.Logger = discard
		}
		if c.Store == nil {
			c.Store = store.Client()
		}
		defer c.Store.Close()

		if places != nil {
			// The ranks take turns with the variable. A rank has read it by the time that it asks for a lease.
			environment.Lock()
			endTurn := sync.OnceFunc(environment.Unlock)
			defer endTurn()

			t.Setenv("RINGO_PLACE", places[rank])
			c.Store = notifyingStore{Store: c.Store, granting: endTurn}
		}
		return joinAndRun(ctx, c, f)
	})
}

// A notifyingStore calls a function before it grants a lease.
type notifyingStore struct {
	rendezvous.Store
	granting func()
}

func (s notifyingStore) Grant(ctx context.Context, ttl time.Duration) (rendezvous.Lease, error) {
	s.granting()
	return s.Store.Grant(ctx, ttl)
}

// joinAndRun joins a group, calls f and closes the group, unless f has done so. It returns the first
// error. An aborted group is left to f, which may expect it.
func joinAndRun(ctx context.Context, c allreduce.Config, f rankFunc) error {
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		return err
	}

	err = f(ctx, g)
	closeErr := g.Close()
	if err != nil {
		return err
	}
	if errors.Is(closeErr, allreduce.ErrClosed) || errors.Is(closeErr, allreduce.ErrAborted) {
		return nil
	}
	return closeErr
}

// concurrently calls f(0) to f(n-1), each on its own goroutine, and returns their errors in that order.
func concurrently(n int, f func(i int) error) []error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	return errs
}

// runGroup is runRanks with the same configuration on all ranks. The default driver is defaultNetwork.
func runGroup(t testing.TB, ranks int, c allreduce.Config, f rankFunc) []error {
	t.Helper()
	if c.Drivers == nil {
		c.Drivers = []transport.Driver{defaultNetwork()}
	}
	return runRanks(t, sameConfigs(ranks, c), f)
}

// runOnHosts is runRanks with sizes[h] consecutive ranks on emulated host h; see hostConfigs.
func runOnHosts(t *testing.T, sizes []int, c allreduce.Config, f rankFunc) []error {
	t.Helper()
	return runRanks(t, hostConfigs(fillHosts(sizes), c), f)
}

// joinAll is runRanks with a single barrier, which reports a failure that a rank learns of only after
// Join has returned.
func joinAll(t *testing.T, configs ...allreduce.Config) []error {
	t.Helper()
	return runRanks(t, configs, runBarrier)
}

func runBarrier(ctx context.Context, g *allreduce.Group) error { return g.Barrier(ctx) }

// joinSingle returns a group of one rank.
func joinSingle(t *testing.T, d transport.Driver) *allreduce.Group {
	t.Helper()
	g, err := allreduce.Join(t.Context(), allreduce.Config{WorldSize: 1, Drivers: []transport.Driver{d}, Logger: discard})
	require.NoError(t, err)
	return g
}

// A launcher runs f on every rank of a new group and returns the errors by rank.
type launcher func(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error

// launchers returns a launcher for each transport, and one that spreads the ranks over two hosts.
func launchers() map[string]launcher {
	all := map[string]launcher{
		"two hosts": func(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error {
			return runOnHosts(t, []int{(ranks + 1) / 2, ranks / 2}, c, f)
		},
	}
	for name, driver := range drivers() {
		all[name] = func(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error {
			c.Drivers = []transport.Driver{driver()}
			return runGroup(t, ranks, c, f)
		}
	}
	return all
}

// launchersWithVerbs is launchers with one more, which uses only RDMA and skips the test if there is
// no device. verbs/guest/test.sh selects its subtests by the name "verbs".
func launchersWithVerbs() map[string]launcher {
	all := launchers()
	all["verbs"] = func(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error {
		c.Drivers = []transport.Driver{needVerbs(t)}
		return runGroup(t, ranks, c, f)
	}
	return all
}

// defaultNetwork returns the driver for tests that need no particular one. That is TCP, except in -short mode,
// where its TLS handshakes would take longer than most tests.
func defaultNetwork() transport.Driver {
	if testing.Short() && !testenv.Race {
		return virtualNetwork()
	}
	return tcpDriver()
}

func tcpDriver() transport.Driver { return tcp.New(tcp.Config{Listen: "127.0.0.1"}) }

func shmDriver() transport.Driver { return shm.New(shm.Config{}) }

// inprocDriver returns a new in-process network. It connects only the ranks that share the result.
func inprocDriver() transport.Driver { return inproc.NewNetwork(inproc.Config{}) }

func verbsDriver() *verbs.Driver { return verbs.New(verbs.Config{Control: tcpDriver()}) }

// needVerbs returns the RDMA driver, or skips the test if there is no usable device.
func needVerbs(t *testing.T) transport.Driver {
	t.Helper()
	d := verbsDriver()
	testenv.Need(t, "rdma", d.Check)
	return d
}

// drivers returns a constructor for each transport that needs no special hardware.
func drivers() map[string]func() transport.Driver {
	return map[string]func() transport.Driver{"tcp": tcpDriver, "shm": shmDriver, "inproc": inprocDriver}
}

// driverNamed returns a new driver for a key of drivers.
func driverNamed(name string) transport.Driver {
	newDriver := drivers()[name]
	return newDriver()
}

// using returns a configuration that allows only the given drivers.
func using(list ...transport.Driver) allreduce.Config { return allreduce.Config{Drivers: list} }

// inRankOrder returns c with RankOrder, for tests that compare results with a serial loop.
func inRankOrder(c allreduce.Config) allreduce.Config {
	c.ReductionOrder = allreduce.RankOrder
	return c
}

// withAlgorithm returns c with the given Tuning.Algorithm.
func withAlgorithm(c allreduce.Config, algorithm string) allreduce.Config {
	c.Tuning.Algorithm = algorithm
	return c
}

// These values of Tuning.Algorithm select an algorithm for every collective that it implements.
const (
	ringWherePossible  = "allreduce:ring,reduce:ring,reducescatter:ring,allgather:ring"
	chainWherePossible = "allreduce:chain,reduce:chain,reducescatter:chain,scan:chain"
)

// sameConfigs returns a copy of c for each rank.
func sameConfigs(ranks int, c allreduce.Config) []allreduce.Config {
	return slices.Repeat([]allreduce.Config{c}, ranks)
}

// fillHosts returns the host of each rank if host h has sizes[h] consecutive ranks.
func fillHosts(sizes []int) (hostOf []int) {
	for host, n := range sizes {
		hostOf = append(hostOf, slices.Repeat([]int{host}, n)...)
	}
	return hostOf
}

// hostConfigs returns the configurations of ranks on emulated hosts, with rank r on host hostOf[r].
// The ranks of a host share memory through an inproc network of their own. Between hosts they use
// c.Drivers, or TCP by default.
func hostConfigs(hostOf []int, c allreduce.Config) []allreduce.Config {
	network := c.Drivers
	if network == nil {
		network = []transport.Driver{tcpDriver()}
	}

	configs := sameConfigs(len(hostOf), c)
	memoryOf := map[int]transport.Driver{}
	for rank, host := range hostOf {
		if memoryOf[host] == nil {
			memoryOf[host] = inprocDriver()
		}
		configs[rank].Drivers = append([]transport.Driver{memoryOf[host]}, network...)
	}
	return configs
}

// shmHostConfigs is hostConfigs with the shm transport within hosts and TCP between them.
func shmHostConfigs(hostOf []int, c allreduce.Config) []allreduce.Config {
	configs := sameConfigs(len(hostOf), c)
	for rank, host := range hostOf {
		configs[rank].Drivers = []transport.Driver{hostDriver{shmDriver(), host}, tcpDriver()}
	}
	return configs
}

// defaultsOnHosts is hostConfigs with the default drivers.
func defaultsOnHosts(hostOf ...int) []allreduce.Config {
	var configs []allreduce.Config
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

// A topology derives the configurations of up to 8 ranks from c.
type topology func(ranks int, c allreduce.Config) []allreduce.Config

// topologies returns a topology for each transport and for several multi-host layouts.
func topologies() map[string]topology {
	all := map[string]topology{
		"even hosts": func(ranks int, c allreduce.Config) []allreduce.Config {
			hostOf := []int{0, 0, 1, 1, 2, 2, 3, 3}
			return shmHostConfigs(hostOf[:ranks], c)
		},
		"interleaved hosts": func(ranks int, c allreduce.Config) []allreduce.Config {
			hostOf := []int{0, 1, 0, 1, 2, 0, 1, 2}
			return shmHostConfigs(hostOf[:ranks], c)
		},
		"uneven hosts with pinning": func(ranks int, c allreduce.Config) []allreduce.Config {
			hostOf := []int{0, 1, 1, 1, 2, 2, 2, 2}
			c.Drivers = []transport.Driver{withPinning(tcpDriver())}
			return hostConfigs(hostOf[:ranks], c)
		},
	}
	for name, driver := range drivers() {
		all[name] = func(ranks int, c allreduce.Config) []allreduce.Config {
			c.Drivers = []transport.Driver{driver()}
			return sameConfigs(ranks, c)
		}
	}
	return all
}

// attachStore gives each configuration a client of one new store. It returns the clients, for tests
// that crash or wrap them.
func attachStore(configs []allreduce.Config) []*rdzv.MemoryClient {
	store := rdzv.NewMemory()
	clients := make([]*rdzv.MemoryClient, len(configs))
	for rank := range configs {
		clients[rank] = store.Client()
		configs[rank].Store = clients[rank]
	}
	return clients
}

// requireNoErrors stops the test if any rank has returned an error or failed an assertion.
func requireNoErrors(t testing.TB, errs []error) {
	t.Helper()
	for rank, err := range errs {
		assert.NoError(t, err, "rank %d", rank)
	}
	if t.Failed() {
		t.FailNow()
	}
}

// assertBlames checks that err is a RankError that holds the rank culprit responsible.
func assertBlames(t *testing.T, err error, culprit int, msgAndArgs ...any) {
	t.Helper()
	var failure *allreduce.RankError
	if assert.ErrorAs(t, err, &failure, msgAndArgs...) && failure.Rank != culprit {
		assert.Fail(t, fmt.Sprintf("the error blames rank %d, want %d: %v", failure.Rank, culprit, err), msgAndArgs...)
	}
}

// alreadyCanceled returns a child of ctx that is canceled.
func alreadyCanceled(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return ctx
}

// spin busy-waits for d.
func spin(d time.Duration) {
	start := time.Now()
	for time.Since(start) < d {
	}
}

func total(counts []int) int {
	n := 0
	for _, count := range counts {
		n += count
	}
	return n
}

// indexOfOther returns the index of the first element of x that is not want, or -1.
func indexOfOther[T comparable](x []T, want T) int {
	return slices.IndexFunc(x, func(v T) bool { return v != want })
}

// addTo is the function of a user-defined sum.
func addTo[T int32 | float32](in, inout []T) {
	for i := range inout {
		inout[i] += in[i]
	}
}

// ringNeighbors returns the ranks after and before this one, in rank order with wraparound.
func ringNeighbors(g *allreduce.Group) (next, previous int) {
	next = (g.Rank() + 1) % g.Size()
	previous = (g.Rank() + g.Size() - 1) % g.Size()
	return next, previous
}

// exchangeRequest returns a batch that sends src to peer and receives dst from it.
func exchangeRequest[T any](dst, src []T, peer int) allreduce.Request {
	return allreduce.Batch(allreduce.SendRequest(src, peer), allreduce.RecvRequest(dst, peer))
}

// startAndWait is Group.Do by way of Start and Wait.
func startAndWait(ctx context.Context, g *allreduce.Group, r allreduce.Request) error {
	work, err := g.Start(ctx, r)
	if err != nil {
		return err
	}
	return work.Wait(ctx)
}

// startPersistentAndWait is Persistent.Run by way of Start and Wait.
func startPersistentAndWait(ctx context.Context, p *allreduce.Persistent) error {
	work, err := p.Start(ctx)
	if err != nil {
		return err
	}
	return work.Wait(ctx)
}

// sentBytes returns the payload that g has passed to its transport since the last call of c.Take.
func sentBytes(c *observe.StatsCollector, g *allreduce.Group) int64 {
	return c.Take(g.Name(), g.Rank()).Bytes[observe.Sending]
}

// collectiveNames lists the collectives that callCollective can run.
var collectiveNames = []string{
	"AllReduce", "Reduce", "ReduceScatter", "ReduceScatterV", "Scan", "AllGather", "AllGatherV",
	"Gather", "GatherV", "Scatter", "ScatterV", "AllToAll", "AllToAllV", "Broadcast", "Barrier",
}

// callArgs are the arguments of a collective. A collective ignores those it does not take.
type callArgs struct {
	count int // elements per block, or per buffer if the collective has no blocks
	root  int
	op    reduce.Op
}

// callCollective runs the named collective on zeroed buffers of the right size.
func callCollective[T any](ctx context.Context, g *allreduce.Group, name string, a callArgs) error {
	block := make([]T, a.count)
	all := make([]T, a.count*g.Size())
	counts := slices.Repeat([]int{a.count}, g.Size())

	switch name {
	case "AllReduce":
		return allreduce.AllReduce(ctx, g, block, a.op)
	case "Reduce":
		return allreduce.Reduce(ctx, g, block, block, a.op, a.root)
	case "ReduceScatter":
		return allreduce.ReduceScatter(ctx, g, block, all, a.op)
	case "ReduceScatterV":
		return allreduce.ReduceScatterV(ctx, g, block, all, counts, a.op)
	case "Scan":
		return allreduce.Scan(ctx, g, block, block, a.op)
	case "AllGather":
		return allreduce.AllGather(ctx, g, all, block)
	case "AllGatherV":
		return allreduce.AllGatherV(ctx, g, all, block, counts)
	case "Gather":
		return allreduce.Gather(ctx, g, all, block, a.root)
	case "GatherV":
		return allreduce.GatherV(ctx, g, all, block, counts, a.root)
	case "Scatter":
		return allreduce.Scatter(ctx, g, block, all, a.root)
	case "ScatterV":
		return allreduce.ScatterV(ctx, g, block, all, counts, a.root)
	case "AllToAll":
		return allreduce.AllToAll(ctx, g, slices.Clone(all), all)
	case "AllToAllV":
		return allreduce.AllToAllV(ctx, g, slices.Clone(all), all, counts, counts)
	case "Broadcast":
		return allreduce.Broadcast(ctx, g, block, a.root)
	case "Barrier":
		return g.Barrier(ctx)
	}
	return fmt.Errorf("unknown collective %q", name)
}

// checkSum fills x with values that depend on salt, sums it over g and verifies the result. Calls with
// different salts cannot mistake each other's data for their own.
func checkSum(ctx context.Context, g *allreduce.Group, x []int, salt int) error {
	for i := range x {
		x[i] = g.Rank() + salt*i
	}
	if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
		return err
	}

	ranks := g.Size()
	sumOfRanks := ranks * (ranks - 1) / 2
	for i, got := range x {
		if want := sumOfRanks + ranks*salt*i; got != want {
			return fmt.Errorf("sum with salt %d on %d ranks: element %d is %d, want %d", salt, ranks, i, got, want)
		}
	}
	return nil
}

// checkSumOfNoise fills x with data whose sum depends on the reduction order, sums it over g and
// compares the result with that of a serial loop.
func checkSumOfNoise(ctx context.Context, g *allreduce.Group, x []float32) error {
	copy(x, reducetest.Noise(g.Rank(), len(x)))
	if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
		return err
	}
	if !reducetest.SameBits(x, reducetest.SumOfNoise(g.Size(), len(x))) {
		return fmt.Errorf("the sum of %d elements differs from a serial loop", len(x))
	}
	return nil
}

// checkBasicCollectives verifies AllReduce, AllGather and ReduceScatter on small integer buffers.
func checkBasicCollectives(ctx context.Context, g *allreduce.Group) error {
	for _, n := range []int{0, 1, 5, 1000} {
		if err := checkBasicCollectivesOfLength(ctx, g, n); err != nil {
			return fmt.Errorf("%d elements: %w", n, err)
		}
		if err := g.Barrier(ctx); err != nil {
			return err
		}
	}
	return nil
}

func checkBasicCollectivesOfLength(ctx context.Context, g *allreduce.Group, n int) error {
	rank, ranks := g.Rank(), g.Size()

	// These functions return element i of each expected buffer.
	input := func(i int) int { return rank + i }
	summed := func(i int) int { return ranks*(ranks-1)/2 + ranks*i }
	gathered := func(i int) int { return i/n + i%n } // element i%n of the input of rank i/n
	gatheredAndSummed := func(i int) int { return ranks * gathered(i) }

	src := make([]int64, n)
	for i := range src {
		src[i] = int64(input(i))
	}
	dst := make([]int64, n)
	if err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum); err != nil {
		return err
	}
	if err := checkElements("allreduce", dst, summed); err != nil {
		return err
	}
	if err := checkElements("src of allreduce", src, input); err != nil {
		return err
	}

	all := make([]int64, n*ranks)
	if err := allreduce.AllGather(ctx, g, all, src); err != nil {
		return err
	}
	if err := checkElements("allgather", all, gathered); err != nil {
		return err
	}

	// Now all is the same on every rank, so the maximum of this rank's block is its input.
	if err := allreduce.ReduceScatter(ctx, g, dst, all, reduce.Max); err != nil {
		return err
	}
	if err := checkElements("reducescatter", dst, input); err != nil {
		return err
	}

	// A ReduceScatter and an AllGather in place amount to an AllReduce of all.
	own := all[rank*n:][:n]
	if err := allreduce.ReduceScatter(ctx, g, own, all, reduce.Sum); err != nil {
		return err
	}
	if err := allreduce.AllGather(ctx, g, all, own); err != nil {
		return err
	}
	return checkElements("in place", all, gatheredAndSummed)
}

// checkElements returns an error for the first x[i] that differs from want(i).
func checkElements(name string, x []int64, want func(i int) int) error {
	for i, got := range x {
		if got != int64(want(i)) {
			return fmt.Errorf("%s: element %d is %d, want %d", name, i, got, want(i))
		}
	}
	return nil
}
