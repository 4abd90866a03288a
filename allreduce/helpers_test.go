package allreduce_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// rankFunc is the body of one rank.
type rankFunc = func(ctx context.Context, g *allreduce.Group) error

// discard suppresses log output.
var discard = slog.New(slog.DiscardHandler)

// drivers returns a constructor for each transport that needs no special hardware.
func drivers() map[string]func() transport.Driver {
	return map[string]func() transport.Driver{
		"tcp":    func() transport.Driver { return tcp.New(tcp.Config{Listen: "127.0.0.1"}) },
		"shm":    func() transport.Driver { return shm.New(shm.Config{}) },
		"inproc": func() transport.Driver { return inproc.NewNetwork(inproc.Config{}) },
	}
}

// needVerbs returns the RDMA driver, or skips the test if there is no usable device.
func needVerbs(t *testing.T) transport.Driver {
	t.Helper()
	d := verbsDriver()
	testenv.Need(t, "rdma", d.Check)
	return d
}

func verbsDriver() *verbs.Driver {
	return verbs.New(verbs.Config{Control: tcp.New(tcp.Config{Listen: "127.0.0.1"})})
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

// runRanks forms a group with one rank per configuration. Each rank runs f on its own goroutine and
// closes the group. runRanks returns the errors by rank.
func runRanks(t testing.TB, configs []allreduce.Config, f rankFunc) []error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	store := rendezvous.NewMemory()
	errs := make([]error, len(configs))
	var wg sync.WaitGroup
	for rank, c := range configs {
		wg.Go(func() {
			c.Rank, c.WorldSize, c.Logger = rank, len(configs), cmp.Or(c.Logger, discard)
			if c.Store == nil {
				c.Store = store.Client()
			}
			defer c.Store.Close()
			g, err := allreduce.Join(ctx, c)
			if err != nil {
				errs[rank] = err
				return
			}
			errs[rank] = f(ctx, g)
			if err := g.Close(); errs[rank] == nil && !errors.Is(err, allreduce.ErrClosed) { // f may close g
				errs[rank] = err
			}
		})
	}
	wg.Wait()
	return errs
}

// runGroup is runRanks with the same configuration on all ranks. The default transport is TCP.
func runGroup(t testing.TB, ranks int, c allreduce.Config, f rankFunc) []error {
	t.Helper()
	if c.Drivers == nil {
		c.Drivers = []transport.Driver{drivers()["tcp"]()}
	}
	return runRanks(t, slices.Repeat([]allreduce.Config{c}, ranks), f)
}

// hostConfigs returns the configurations of ranks on emulated hosts, with rank r on host hostOf[r].
// The ranks of a host share memory. Between hosts they use c.Drivers, or TCP by default.
func hostConfigs(hostOf []int, c allreduce.Config) (configs []allreduce.Config) {
	network, memory := c.Drivers, map[int]transport.Driver{}
	if network == nil {
		network = []transport.Driver{drivers()["tcp"]()}
	}
	for _, host := range hostOf {
		if memory[host] == nil {
			memory[host] = drivers()["inproc"]()
		}
		c.Drivers = append([]transport.Driver{memory[host]}, network...)
		configs = append(configs, c)
	}
	return configs
}

// runOnHosts is runRanks with sizes[h] consecutive ranks on emulated host h.
func runOnHosts(t *testing.T, sizes []int, c allreduce.Config, f rankFunc) []error {
	t.Helper()
	var hostOf []int
	for host, n := range sizes {
		hostOf = append(hostOf, slices.Repeat([]int{host}, n)...)
	}
	return runRanks(t, hostConfigs(hostOf, c), f)
}

// joinAll is runRanks with a single barrier.
func joinAll(t *testing.T, configs ...allreduce.Config) []error {
	t.Helper()
	return runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error { return g.Barrier(ctx) })
}

// joinSingle returns a group of one rank.
func joinSingle(t *testing.T, d transport.Driver) *allreduce.Group {
	t.Helper()
	g, err := allreduce.Join(t.Context(), allreduce.Config{WorldSize: 1, Drivers: []transport.Driver{d}, Logger: discard})
	require.NoError(t, err)
	return g
}

// launcher runs f on every rank of a new group and returns the errors by rank.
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

// launchOverVerbs is a launcher that uses only RDMA. It skips the test if there is no device.
func launchOverVerbs(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error {
	c.Drivers = []transport.Driver{needVerbs(t)}
	return runGroup(t, ranks, c, f)
}

// requireNoErrors stops the test if any rank failed.
func requireNoErrors(t *testing.T, errs []error) {
	t.Helper()
	for rank, err := range errs {
		assert.NoError(t, err, "rank %d", rank)
	}
	if t.Failed() {
		t.FailNow()
	}
}

// sample returns all values or, in -short mode, n random ones.
func sample[T any](rnd *rand.Rand, n int, values ...T) []T {
	if !testing.Short() || n >= len(values) {
		return values
	}
	chosen := make([]T, n)
	for i, k := range rnd.Perm(len(values))[:n] {
		chosen[i] = values[k]
	}
	return chosen
}

// sampleMap is sample for the entries of a map.
func sampleMap[V any](rnd *rand.Rand, n int, m map[string]V) iter.Seq2[string, V] {
	chosen := map[string]V{}
	for _, key := range sample(rnd, n, slices.Sorted(maps.Keys(m))...) {
		chosen[key] = m[key]
	}
	return sorted(chosen)
}

// iterations returns short in -short mode, and long otherwise.
func iterations(short, long int) int {
	if testing.Short() {
		return short
	}
	return long
}

// sorted iterates over m in key order, so that a seed reproduces the random choices made in the loop.
func sorted[V any](m map[string]V) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		for _, key := range slices.Sorted(maps.Keys(m)) {
			if !yield(key, m[key]) {
				return
			}
		}
	}
}

// callArgs are the arguments of a collective. A collective ignores those it does not take.
type callArgs struct {
	count, root int
	op          reduce.Op
}

// collectiveNames lists the collectives that callCollective can run.
var collectiveNames = []string{
	"AllReduce", "Reduce", "ReduceScatter", "ReduceScatterV", "Scan", "AllGather", "AllGatherV",
	"Gather", "GatherV", "Scatter", "ScatterV", "AllToAll", "AllToAllV", "Broadcast", "Barrier",
}

// callCollective runs the named collective on zeroed buffers of the right size.
func callCollective[T any](ctx context.Context, g *allreduce.Group, name string, a callArgs) error {
	block, all := make([]T, a.count), make([]T, a.count*g.Size())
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

// checkBasicCollectives verifies AllReduce, AllGather and ReduceScatter on small integer buffers.
func checkBasicCollectives(ctx context.Context, g *allreduce.Group) error {
	p, r := int64(g.Size()), int64(g.Rank())
	for _, n := range []int{0, 1, 5, 1000} {
		src, dst := make([]int64, n), make([]int64, n)
		for i := range src {
			src[i] = r + int64(i)
		}
		if err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum); err != nil {
			return err
		}
		for i := range dst {
			if want := p*(p-1)/2 + p*int64(i); dst[i] != want || src[i] != r+int64(i) {
				return fmt.Errorf("allreduce of %d: element %d is %d, want %d", n, i, dst[i], want)
			}
		}
		all := make([]int64, n*g.Size())
		if err := allreduce.AllGather(ctx, g, all, src); err != nil {
			return err
		}
		for i := range all {
			if want := int64(i/n) + int64(i%n); all[i] != want {
				return fmt.Errorf("allgather of %d: element %d is %d, want %d", n, i, all[i], want)
			}
		}
		if err := allreduce.ReduceScatter(ctx, g, dst, all, reduce.Max); err != nil {
			return err
		}
		for i := range dst {
			if want := r + int64(i); dst[i] != want {
				return fmt.Errorf("reducescatter of %d: element %d is %d, want %d", n, i, dst[i], want)
			}
		}
		own := all[int(r)*n:][:n]
		if err := allreduce.ReduceScatter(ctx, g, own, all, reduce.Sum); err != nil {
			return err
		}
		if err := allreduce.AllGather(ctx, g, all, own); err != nil {
			return err
		}
		for i := range all {
			if want := p * (int64(i/n) + int64(i%n)); all[i] != want {
				return fmt.Errorf("in place, %d: element %d is %d, want %d", n, i, all[i], want)
			}
		}
		if err := g.Barrier(ctx); err != nil {
			return err
		}
	}
	return nil
}

// faultyDriver wraps a driver with hooks that inject faults. Any hook may be nil.
type faultyDriver struct {
	transport.Driver
	name     string
	dial     func(rank, peer int) error // fails Dial
	accept   func(rank int)             // delays Accept
	register func(rank int) error       // fails Register
	drop     func(rank, bytes int) bool // reports whether to drop a message on a dialed connection
}

func (f faultyDriver) Name() string { return f.name }

func (f faultyDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := f.Driver.Open(ctx, id)
	return faultyTransport{tr, f, id.Rank}, err
}

// withFaults returns the faulty drivers on top of TCP, named faulty0, faulty1 and so on, followed
// by plain TCP.
func withFaults(faults ...faultyDriver) (ds []transport.Driver) {
	for i, f := range faults {
		f.Driver, f.name = drivers()["tcp"](), fmt.Sprintf("faulty%d", i)
		ds = append(ds, f)
	}
	return append(ds, drivers()["tcp"]())
}

type faultyTransport struct {
	transport.Transport
	faultyDriver
	rank int
}

func (t faultyTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	if t.dial != nil {
		if err := t.dial(t.rank, peer.Rank); err != nil {
			return nil, err
		}
	}
	c, err := t.Transport.Dial(ctx, addr, peer)
	return faultyConn{c, t}, err
}

func (t faultyTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return faultyListener{l, t}, err
}

func (t faultyTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if t.register != nil {
		if err := t.register(t.rank); err != nil {
			return nil, err
		}
	}
	return t.Transport.Register(m)
}

type faultyListener struct {
	transport.Listener
	t faultyTransport
}

func (l faultyListener) Accept(ctx context.Context) (transport.Conn, error) {
	if l.t.accept != nil {
		l.t.accept(l.t.rank)
	}
	return l.Listener.Accept(ctx)
}

type faultyConn struct {
	transport.Conn
	t faultyTransport
}

func (c faultyConn) PostSend(r transport.Request) error {
	if c.t.drop != nil && c.t.drop(c.t.rank, r.Len) {
		return nil
	}
	return c.Conn.PostSend(r)
}

// noRouteDriver is a driver whose Dial fails on one rank.
type noRouteDriver struct {
	transport.Driver
	rank int
}

func (d noRouteDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err == nil && id.Rank == d.rank {
		tr = noRouteTransport{tr}
	}
	return tr, err
}

type noRouteTransport struct{ transport.Transport }

func (noRouteTransport) Dial(context.Context, string, transport.Peer) (transport.Conn, error) {
	return nil, errors.New("no route to host")
}

// pinningDriver emulates RDMA memory registration. It counts registrations and can reject them.
type pinningDriver struct {
	transport.Driver
	maxRegion  int // size limit of a registration in bytes
	registered atomic.Int64
	full       atomic.Bool // rejects all registrations
}

func (d *pinningDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return &pinningTransport{tr, d}, err
}

type pinningTransport struct {
	transport.Transport
	d *pinningDriver
}

func (t *pinningTransport) Caps() transport.Caps {
	c := t.Transport.Caps()
	c.PinsMemory = true
	return c
}

func (t *pinningTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if m.Len() > t.d.maxRegion || t.d.full.Load() {
		return nil, errors.New("registration limit exceeded")
	}
	t.d.registered.Add(1)
	return t.Transport.Register(m)
}

// hostDriver restricts a shared-memory driver to the ranks of one emulated host.
type hostDriver struct {
	transport.Driver
	host int
}

type hostTransport struct {
	sharedTransport
	host int
}

type sharedTransport interface {
	transport.Transport
	transport.SharedMemory
}

func (d hostDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return hostTransport{tr.(sharedTransport), d.host}, nil
}

func (t hostTransport) Locality(string) string { return fmt.Sprint("host", t.host) }

// shmHostConfigs is hostConfigs with the shm transport within hosts and TCP between them.
func shmHostConfigs(hostOf []int, c allreduce.Config) (configs []allreduce.Config) {
	for _, host := range hostOf {
		c.Drivers = []transport.Driver{hostDriver{drivers()["shm"](), host}, drivers()["tcp"]()}
		configs = append(configs, c)
	}
	return configs
}

// A topology derives the configurations of up to 8 ranks from c.
type topology func(ranks int, c allreduce.Config) []allreduce.Config

// topologies returns a topology for each transport and for several multi-host layouts.
func topologies() map[string]topology {
	all := map[string]topology{
		"even hosts": func(ranks int, c allreduce.Config) []allreduce.Config {
			return shmHostConfigs([]int{0, 0, 1, 1, 2, 2, 3, 3}[:ranks], c)
		},
		"interleaved hosts": func(ranks int, c allreduce.Config) []allreduce.Config {
			return shmHostConfigs([]int{0, 1, 0, 1, 2, 0, 1, 2}[:ranks], c)
		},
		"uneven hosts with pinning": func(ranks int, c allreduce.Config) []allreduce.Config {
			c.Drivers = []transport.Driver{&pinningDriver{Driver: drivers()["tcp"](), maxRegion: 1 << 30}}
			return hostConfigs([]int{0, 1, 1, 1, 2, 2, 2, 2}[:ranks], c)
		},
	}
	for name, driver := range drivers() {
		all[name] = func(ranks int, c allreduce.Config) []allreduce.Config {
			c.Drivers = []transport.Driver{driver()}
			return slices.Repeat([]allreduce.Config{c}, ranks)
		}
	}
	return all
}

// checkSum fills x with values that depend on salt, sums it over g and verifies the result.
func checkSum(ctx context.Context, g *allreduce.Group, x []int, salt int) error {
	for i := range x {
		x[i] = g.Rank() + salt*i
	}
	if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
		return err
	}
	p := g.Size()
	for i, got := range x {
		if want := p*(p-1)/2 + p*salt*i; got != want {
			return fmt.Errorf("sum with salt %d on %d ranks: element %d is %d, want %d", salt, p, i, got, want)
		}
	}
	return nil
}
