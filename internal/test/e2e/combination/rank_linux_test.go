package combination

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/seccomp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

const (
	// rounds is how often the operation runs before the ending. The first run opens connections and fills
	// caches, and the second uses them.
	rounds = 2
	// extraRank is the rank of the world that is not in a derived group.
	extraRank = 1

	// A late rank starts this long after the others. Before the last round, they may need time to close.
	shortDelay = 10 * time.Millisecond
	longDelay  = 60 * time.Millisecond
)

// A plan is what the test tells a rank.
type plan struct {
	Combination string
	Timeout     time.Duration // OpTimeout and WarnAfter; 0 for the defaults
	JoinTimeout time.Duration
	StatusLimit time.Duration // the time that queryStatus allows for replies and for a wait to show
	Seed        uint64
}

// newRand returns a generator that depends only on the seed and the combination, and not on which jobs ran before.
func (p plan) newRand() *rand.Rand {
	return rand.New(rand.NewPCG(p.Seed, uint64(crc32.ChecksumIEEE([]byte(p.Combination)))))
}

// A message is what a rank tells the test.
type message struct {
	Reached point `json:",omitempty"`

	// Awaits asks the test to resume the rank when Delay has passed since all others reached a point.
	Awaits point         `json:",omitempty"`
	Delay  time.Duration `json:",omitempty"`
	// Block makes the test drop the packets to the rank's host from then until the next Delay has passed.
	Block bool `json:",omitempty"`
	// Hold makes the test hold the rank like a debugger during Delay.
	Hold bool `json:",omitempty"`

	Result *result `json:",omitempty"`
}

// A point is a place in a rank's work that other ranks can wait for. Each round has one too.
type point string

const (
	joined    point = "joined"
	remaining point = "remaining" // rank 0 exits without reaching it
	queried   point = "queried"   // the late rank has the status of the job
	blocked   point = "blocked"   // the late rank is unreachable
	withdrawn point = "withdrawn" // the pending receive can no longer match
	verified  point = "verified"  // only the ending remains
	allocated point = "allocated" // the ending has its buffers
	waiting   point = "waiting"   // the rank waits for a message that will not come
	failed    point = "failed"    // the ending has made all calls fail
	crashing  point = "crashing"  // the rank is about to kill itself
	closed    point = "closed"
)

// A result holds what the test compares between ranks and between jobs.
type result struct {
	Rank          int
	Algorithms    []string      // selected for sums of several sizes
	Checksum      uint32        // of the outputs of all rounds
	Entered, Left [rounds]int64 // in nanoseconds of CLOCK_MONOTONIC
}

// A rank is the state of one process of a job.
type rank struct {
	*scenario
	worker *harness.Worker
	plan   plan

	world *allreduce.Group // nil once it is closed
	g     *allreduce.Group // the group under test, which may be the world

	script     script
	companions script // see addCompanions
	round      int
	result     result
	pending    *pendingReceive // nil if there is none
	auditor    auditor

	gpu      gpu
	releases []func() error // free the buffers after Close
}

// runRank is the workload of every process.
func runRank(ctx context.Context, w *harness.Worker, p plan) error {
	leaks := leak.Watch()
	choices, err := dimensions.parse(p.Combination)
	if err != nil {
		return err
	}
	r := &rank{
		scenario: dimensions.scenario(dimensions.with(0, choices...)),
		worker:   w,
		plan:     p,
	}
	if err := seccomp.Apply(r.refused...); err != nil {
		return err
	}
	r.gpu, err = openGPU(r.hardware != nil)
	if err != nil {
		return err
	}

	if err := r.join(ctx); err != nil {
		return err
	}
	if r.g == nil {
		err = r.world.Close()
	} else {
		err = r.run(ctx)
	}
	if err != nil {
		return err
	}
	r.reach(closed)

	for _, release := range append(r.releases, r.gpu.close) {
		if err := release(); err != nil {
			return fmt.Errorf("free memory: %w", err)
		}
	}
	if leaked := append(leaks(), sharedMappings()...); len(leaked) > 0 {
		return fmt.Errorf("leaked after Close:\n%s", strings.Join(leaked, "\n"))
	}
	return nil
}

// sharedMappings describes the shared memory that this process has mapped.
func sharedMappings() []string {
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return []string{err.Error()}
	}

	var shared []string
	for line := range strings.Lines(string(maps)) {
		isShared := strings.Contains(line, "/memfd:") || strings.Contains(line, "/dev/shm/")
		if isShared && !strings.Contains(line, emulator.FabricName) {
			shared = append(shared, "mapping "+strings.TrimSpace(line))
		}
	}
	return shared
}

func (r *rank) tell(m message) {
	_ = r.worker.Report(m) // a message can always be encoded
}

func (r *rank) reach(p point) { r.tell(message{Reached: p}) }

// awaitOthers returns when delay has passed since all other processes reached p or exited.
func (r *rank) awaitOthers(p point, delay time.Duration) {
	r.tell(message{Awaits: p, Delay: delay})
	r.worker.Pause()
}

// is reports whether this rank has position p.
func (r *rank) is(p position) bool { return r.g.Rank() == p.in(r.g) }

// join sets r.world, and r.g unless this is the extra rank.
func (r *rank) join(ctx context.Context) error {
	config := allreduce.Config{Drivers: r.drivers, OpTimeout: r.plan.Timeout, WarnAfter: r.plan.Timeout}
	config.JoinTimeout = r.plan.JoinTimeout
	config.Label = labelPrefix + os.Getenv("RINGO_RANK")
	config.ProgramVersion = "1"
	config.Tuning.Algorithm = r.algorithm
	config.Tuning.Conns = r.conns
	config.Observer = r.observer
	r.gpu.configure(&config)
	if r.hasSpare {
		config.Spares = 1
		config.MinSize = len(r.hosts) // Recover waits for the spare if that is slow to start
		if os.Getenv("RINGO_RANK") == strconv.Itoa(len(r.hosts)) {
			return r.joinAsSpare(ctx, config)
		}
	}

	var err error
	r.world, err = r.worker.Join(ctx, config)
	if err != nil {
		return err
	}
	r.reach(joined)

	r.auditor.allowPeers(r.world)
	if r.hasSpare {
		r.auditor.peers = append(r.auditor.peers, len(r.hosts))
	}
	if err := r.auditor.check(r.world); err != nil {
		return err
	}

	r.g = r.world
	if r.derive != nil {
		r.g, err = r.derive(r, ctx)
	}
	if err != nil || r.g == nil {
		return err
	}
	return checkLabels(r.g)
}

// labelPrefix and the launch rank are the label of each process.
const labelPrefix = "process "

func checkLabels(g *allreduce.Group) error {
	for _, m := range g.Members() {
		if want := labelPrefix + strconv.Itoa(m.LaunchRank); m.Label != want {
			return fmt.Errorf("rank %d has the label %q, want %q", m.Rank, m.Label, want)
		}
	}
	return nil
}

// joinAsSpare sets r.g to the group in which this process has replaced the extra rank.
func (r *rank) joinAsSpare(ctx context.Context, config allreduce.Config) error {
	r.reach(joined) // the extra rank waits for this, and Join for its crash

	var err error
	r.g, err = r.worker.Join(ctx, config)
	if err != nil {
		return err
	}
	if r.g.Rank() != extraRank {
		return fmt.Errorf("the spare has rank %d, want %d", r.g.Rank(), extraRank)
	}

	r.auditor.allowPeers(r.g)
	return checkLabels(r.g)
}

// split returns a subgroup in the reverse order of the world.
func (r *rank) split(ctx context.Context) (*allreduce.Group, error) {
	color := 0
	if r.world.Rank() == extraRank {
		color = allreduce.NoColor
	}
	return r.world.Split(ctx, color, -r.world.Rank())
}

// mesh returns the last dimension of a mesh of the subgroup. The first has one rank per group.
func (r *rank) mesh(ctx context.Context) (*allreduce.Group, error) {
	parent, err := r.split(ctx)
	if parent == nil {
		return nil, err
	}

	mesh, err := allreduce.NewMesh(ctx, parent, allreduce.Dimension{Name: "pipeline", Size: 1}, allreduce.Dimension{Name: "data"})
	if err != nil {
		return nil, err
	}

	pipeline, pipelineErr := mesh.Group("pipeline")
	data, dataErr := mesh.Group("data")
	if err := errors.Join(pipelineErr, dataErr); err != nil {
		return nil, err
	}

	// The endings close only the group under test and the world.
	return data, errors.Join(parent.Close(), pipeline.Close())
}

// outliveStoreHost returns a group that is formed after rank 0, which shares its host with the extra rank, has
// closed the world and exited.
func (r *rank) outliveStoreHost(ctx context.Context) (*allreduce.Group, error) {
	if r.world.Rank() == 0 {
		r.awaitOthers(remaining, 0)
		return nil, nil
	}
	r.reach(remaining)
	r.awaitOthers(remaining, 0)

	g, err := r.world.Shrink(ctx)
	err = errors.Join(err, r.world.Close())
	r.world = nil
	return g, err
}

func (r *rank) shrink(ctx context.Context) (*allreduce.Group, error) {
	return r.outliveExtraRank(ctx, func(ctx context.Context, _ error) (*allreduce.Group, error) { return r.world.Shrink(ctx) })
}

func (r *rank) recover(ctx context.Context) (*allreduce.Group, error) {
	return r.outliveExtraRank(ctx, r.world.Recover)
}

// outliveExtraRank kills the extra rank, and passes the resulting error to replace. That returns the group of the
// survivors and the spare, if there is one.
func (r *rank) outliveExtraRank(ctx context.Context, replace func(context.Context, error) (*allreduce.Group, error)) (
	*allreduce.Group, error,
) {
	if r.world.Rank() == extraRank {
		r.awaitOthers(joined, 0)
		r.crash()
	}
	cause := r.world.Barrier(ctx)
	if !errors.Is(cause, allreduce.ErrPeerLost) {
		return nil, fmt.Errorf("barrier with a killed rank: got %w, want ErrPeerLost", cause)
	}

	g, err := replace(ctx, cause)
	if err != nil {
		return nil, err
	}
	if g.Size() != len(r.hosts) {
		return nil, fmt.Errorf("shrunk group has %d ranks, want %d", g.Size(), len(r.hosts))
	}
	if err := r.world.Close(); err != nil {
		return nil, fmt.Errorf("close the replaced group: %w", err)
	}
	r.world = nil
	return g, nil
}

func (r *rank) crash() {
	r.reach(crashing)
	harness.Crash()
}

// run does the work of a member of r.g, up to and including Close.
func (r *rank) run(ctx context.Context) error {
	r.result.Rank = r.g.Rank()
	if err := r.auditor.check(r.g); err != nil {
		return err
	}
	r.auditor.allowPeers(r.g)

	if err := r.recordAlgorithms(); err != nil {
		return err
	}
	r.operation(r)
	if r.script.err != nil {
		return r.script.err
	}
	if r.mode.overlapped {
		if err := r.addCompanions(); err != nil {
			return err
		}
	}
	if r.resolvePending != nil {
		if err := r.startPending(ctx); err != nil {
			return fmt.Errorf("start the pending receive: %w", err)
		}
	}

	for r.round < rounds {
		if err := r.runRound(ctx); err != nil {
			return fmt.Errorf("rank %d, round %d: %w", r.g.Rank(), r.round, err)
		}
		r.round++
	}

	if r.resolvePending != nil {
		if err := r.resolvePending(r, ctx); err != nil {
			return fmt.Errorf("rank %d, pending receive: %w", r.g.Rank(), err)
		}
	}
	r.tell(message{Reached: verified, Result: &r.result})

	r.auditor.allowPeers(r.g, r.world)
	if err := errors.Join(r.ending(r, ctx), r.auditor.check(r.g)); err != nil {
		return fmt.Errorf("rank %d, ending: %w", r.g.Rank(), err)
	}
	return r.auditor.checkTraffic(&r.script)
}

// recordAlgorithms covers more sizes than the operation does. It includes the predicted times, because a
// cost model that differs at all selects another algorithm at some size.
func (r *rank) recordAlgorithms() error {
	x := make([]float32, 1<<18)
	for n := 1; n <= len(x); n *= 64 {
		choice, err := r.g.Explain(allreduce.AllReduceRequest(x[:n], x[:n], reduce.Sum))
		if err != nil {
			return err
		}
		estimates := []string{fmt.Sprintf("%s (%d ns)", choice.Algorithm, choice.CostNS)}
		for _, other := range choice.Others {
			if other.Excluded == "" {
				estimates = append(estimates, fmt.Sprintf("%s (%d ns)", other.Algorithm, other.CostNS))
			}
		}

		// With TCP between hosts, the round trip selects among the algorithms with the same bits.
		if r.g.Info().NICs == nil && r.g.LocalSize() < r.g.Size() {
			slices.Sort(estimates)
		}
		r.result.Algorithms = append(r.result.Algorithms, estimates...)
	}
	return nil
}

// runRound runs the operation once and verifies it.
func (r *rank) runRound(ctx context.Context) error {
	waiting := point(fmt.Sprint("round ", r.round))
	lastRound := r.round == rounds-1
	if lastRound && r.lateIsUnreachable {
		r.blockLateRank()
	}
	queries := r.queriesStatus && r.round == 0
	if queries && r.is(r.late) {
		r.awaitOthers(waiting, 0)
		if err := r.queryStatus(ctx); err != nil {
			return fmt.Errorf("status: %w", err)
		}
		r.reach(queried)
	} else if r.is(r.late) {
		delay := shortDelay
		if lastRound {
			delay = longDelay
		}
		r.tell(message{Awaits: waiting, Delay: delay, Hold: r.lateIsHeld})
		r.worker.Pause()
		if r.lateHoldsCollector && lastRound {
			testenv.HoldCollector(2*time.Second, -1) // long enough for the first signs of the stand-in
		}
	}

	// The late rank starts only after r.meanwhile has returned, so that hangs if it needs a peer.
	var background sync.WaitGroup
	var backgroundErr error
	beforeWaiting := sync.OnceFunc(func() {
		if r.meanwhile == nil {
			r.reach(waiting)
			return
		}
		background.Go(func() {
			backgroundErr = r.meanwhile(r, ctx)
			r.reach(waiting)
		})
	})

	r.result.Entered[r.round] = monotonicTime()
	err := r.runScript(ctx, beforeWaiting)
	r.result.Left[r.round] = monotonicTime()
	beforeWaiting() // in case no call needed a peer
	background.Wait()
	if queries && !r.is(r.late) && err == nil { // a rank that needed no peer must not leave the job yet
		r.reach(queried)
		r.awaitOthers(queried, 0)
	}

	if r.traits.has(sums) {
		for _, b := range r.script.outputs {
			r.result.Checksum = crc32.Update(r.result.Checksum, crc32.IEEETable, mem.Of(b.values).Bytes())
		}
	}
	return errors.Join(err, backgroundErr, r.auditor.check(r.g))
}

// blockLateRank returns when all ranks have completed the previous round and the late one is unreachable.
// Otherwise its kernel would accept most messages, and hide a Close that does not wait for delivery.
func (r *rank) blockLateRank() {
	if r.is(r.late) {
		r.tell(message{Awaits: blocked, Block: true})
		r.worker.Pause()
		r.reach(blocked)
		return
	}
	r.reach(blocked)
	r.awaitOthers(blocked, 0)
}

// monotonicTime returns a time that is comparable between processes.
func monotonicTime() int64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // the clock always exists
	return now.Nano()
}

// makeLocalCalls makes the calls that do not communicate.
func (r *rank) makeLocalCalls(ctx context.Context) error {
	sleep.For(ctx, 2*time.Millisecond) // lets the operation begin

	x, err := allreduce.Alloc[float32](r.g, 100)
	if err != nil {
		return err
	}
	registration, err := allreduce.RegisterSlice(r.g, make([]float32, 100))
	if err != nil {
		return err
	}

	sum := allreduce.AllReduceRequest(x, x, reduce.Sum)
	if _, err := r.g.Explain(sum); err != nil {
		return err
	}
	for _, request := range []allreduce.Request{sum, allreduce.SendRequest(x, r.next())} {
		p, err := r.g.Prepare(request)
		if err != nil {
			return err
		}
		if err := p.Close(); err != nil {
			return err
		}
	}

	_ = r.g.Info()
	return errors.Join(registration.Close(), allreduce.Free(r.g, x))
}

// next and previous return the neighbors of this rank.
func (r *rank) next() int     { return (r.g.Rank() + 1) % r.g.Size() }
func (r *rank) previous() int { return (r.g.Rank() + r.g.Size() - 1) % r.g.Size() }
