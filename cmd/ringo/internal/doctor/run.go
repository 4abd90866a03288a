package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/counters"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// Config configures [Run].
type Config struct {
	// Timeout limits each step.
	Timeout time.Duration
	// Bytes is the size of the largest collectives. It must be the same on all ranks.
	Bytes int
	// OpenGPU opens the GPU of this rank. If it is nil, GPUs are ignored.
	OpenGPU func() (cuda.Device, error)
	// RequireGPU makes it a problem if the rank has no GPU.
	RequireGPU bool
	// Args is the command line of a worker, without the executable; see [IsWorker].
	Args []string
	// Write receives the report on rank 0, and on each rank that cannot reach rank 0.
	Write func(*Report) error
	// Begin is called at the start of a step, and its result at the end. The name can follow "trying to". Steps
	// may overlap. Ranks other than 0 announce only the step in which rank 0 cannot know of them. It may be nil.
	Begin func(step string) (end func())

	// Full tests every path instead of the default one. The remaining fields apply only then.
	Full bool
	// Calls is the number of validated AllReduces of each size up to 1 MiB.
	Calls int
	// NCCL is what to compare with. Only rank 0 needs it.
	NCCL NCCLTests
	// Save receives the observations so far on rank 0, before each path.
	Save func(*Report)
	// Progress is called on rank 0 during each path, and with the zero Position at its end.
	Progress func(Position)
}

// The ranks report through the rendezvous store, which works even if no transport does. All keys are
// leased, so a rank's key disappears when it leaves or crashes.
//
//  1. Every rank publishes its observations when it connects, when it has inspected its devices, and when it
//     is done with the tests.
//  2. Rank 0 waits until every connected rank is done, writes the report and publishes the verdict.
//  3. The other ranks leave when they see the verdict. Rank 0 waits for that, because the verdict disappears
//     with it. The rank that serves the store leaves last.
const (
	rankPrefix = "doctor/rank/" // followed by the rank; holds a Rank
	verdictKey = "doctor/verdict"
	healthy    = "healthy" // the verdict if there is no problem
	leaseTTL   = 30 * time.Second
)

// Run runs the checks as one rank of the job that the launcher describes. It returns [ErrProblems] on
// all ranks if there is a problem. Launchers stop a job when a rank fails, so no rank that reaches the
// store returns before the report is written. If ctx is canceled, Run reports what is known.
func Run(ctx context.Context, c Config) error {
	launch, _, launchErr := launcher.FromEnv(env.Get)
	p := &probe{Config: c, launch: launch, rank: Rank{Rank: launch.Rank, System: inspectSystem()}}
	if c.Full {
		p.rank.Names = append(localNames(launch), c.NCCL.program)
		p.rank.NCCL = c.NCCL.log
	}
	r := p.newReport()
	p.record(stepLauncher, launchErr)

	// The devices belong in the report even if this rank cannot find the others.
	if launchErr != nil {
		p.inspectDevices(ctx)
		return p.reportAlone(r)
	}
	x, ok := p.connectAndInspect(ctx)
	if !ok {
		return p.reportAlone(r)
	}

	defer x.store.Close()
	if launch.Rank == 0 {
		return x.lead(ctx, p, r)
	}
	return x.follow(ctx, p, r)
}

// connectAndInspect inspects the devices while it connects, so that a driver that hangs does not make this rank
// seem missing.
func (p *probe) connectAndInspect(ctx context.Context) (x *exchange, ok bool) {
	// A worker replaces the observations of p, so this step records its failure elsewhere.
	connecting := &probe{Config: p.Config, launch: p.launch}
	var wg sync.WaitGroup
	wg.Go(func() {
		x, ok = step(ctx, connecting, stepStore, func(ctx context.Context) (*exchange, error) { return connect(ctx, p.launch, p) })
	})

	p.inspectDevices(ctx)
	if !p.Full { // in exclusive mode, a GPU would then refuse the workers
		p.selectGPU(ctx)
	}
	wg.Wait()

	p.update(func(k *Rank) {
		k.Failures = append(k.Failures, connecting.snapshot().Failures...)
		k.Inspected = true
	})
	if ok {
		p.do(ctx, stepReport, func(ctx context.Context) error { return x.publish(ctx, p.snapshot()) })
	}
	return x, ok
}

func (p *probe) newReport() *Report {
	return &Report{Format: format, Full: p.Full, Launcher: p.launch.Launcher, WorldSize: max(p.launch.WorldSize, 1)}
}

// reportAlone writes a report with only this rank's observations.
func (p *probe) reportAlone(r *Report) error {
	p.update(func(k *Rank) { k.Done = true })
	r.Local = true
	r.Ranks = []Rank{p.snapshot()}
	return p.write(r)
}

// write derives the findings and writes r. It returns [ErrProblems] if there is a problem.
func (p *probe) write(r *Report) error {
	r.diagnose()
	if err := p.Write(r); err != nil {
		return err
	}
	return r.Err()
}

// exchange is a rank's connection to the store.
type exchange struct {
	store *rdzv.Handle
	lease rendezvous.Lease
}

// connect opens the store and publishes the first observations, in case the rank crashes later.
func connect(ctx context.Context, launch launcher.Launch, p *probe) (*exchange, error) {
	store, err := rdzv.Open(ctx, launch, nil)
	if err != nil {
		return nil, err
	}
	lease, err := store.Grant(ctx, leaseTTL)
	if err != nil {
		return nil, errors.Join(err, store.Close())
	}

	x := &exchange{store: store, lease: lease}
	if err := x.publish(ctx, p.snapshot()); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return x, nil
}

func (x *exchange) put(ctx context.Context, key string, value []byte) error {
	_, err := x.store.Txn(ctx, nil, rendezvous.Put(key, value, x.lease.ID))
	return err
}

func rankKey(rank int) string { return rankPrefix + strconv.Itoa(rank) }

func (x *exchange) publish(ctx context.Context, k Rank) error {
	value, err := json.Marshal(k)
	if err != nil {
		return err
	}
	return x.put(ctx, rankKey(k.Rank), value)
}

// watch calls done with the current keys under prefix after each change, until it returns true.
func (x *exchange) watch(ctx context.Context, prefix string, done func(map[string]rendezvous.KeyValue) bool) error {
	keys := map[string]rendezvous.KeyValue{}
	for update, err := range x.store.Watch(ctx, prefix) {
		if err != nil {
			return err
		}

		if update.Snapshot {
			clear(keys)
		}
		for _, kv := range update.Put {
			keys[kv.Key] = kv
		}
		for _, key := range update.Deleted {
			delete(keys, key)
		}

		if done(keys) {
			break
		}
	}
	return nil
}

// test runs the tests, counts the traffic and errors of the RDMA ports meanwhile, and marks the rank as done.
func (x *exchange) test(ctx context.Context, p *probe) {
	ports := p.snapshot().Topology.Ports
	before := counters.RDMA(ports)
	if p.Full {
		p.record(stepPaths, x.testPaths(ctx, p))
	} else {
		p.testGroup(ctx, x.store)
	}

	after := counters.RDMA(ports)
	p.update(func(k *Rank) {
		k.Counters = after.Since(before)
		k.Sent = after.Sent(before)
		k.Done = true
	})
}

// follow runs the tests on a rank other than 0 and waits for the verdict.
func (x *exchange) follow(ctx context.Context, p *probe, r *Report) error {
	x.test(ctx, p)

	// Rank 0 may have to wait for one step and then for the slowest rank, which gets the time of
	// another. One more grace period covers writing the report.
	stepLimit := p.Timeout + grace
	ctx, cancel := context.WithTimeout(ctx, 2*stepLimit+grace)
	defer cancel()
	verdict, err := x.submit(ctx, p.snapshot())
	switch {
	case errors.Is(err, context.Canceled):
		return err
	case err != nil:
		p.record(stepReport, err)
		return p.reportAlone(r)
	}

	if x.store.Serves() {
		// Rank 0 waits for this rank's key to disappear.
		x.commitBriefly(ctx, rendezvous.Delete(rankKey(p.launch.Rank)))
		x.awaitDepartures(ctx, p.launch.Rank)
	}
	if verdict != healthy {
		return ErrProblems
	}
	return nil
}

// submit publishes the final observations of a rank and waits for the verdict.
func (x *exchange) submit(ctx context.Context, k Rank) (verdict string, err error) {
	if err := x.publish(ctx, k); err != nil {
		return "", err
	}
	err = x.watch(ctx, verdictKey, func(keys map[string]rendezvous.KeyValue) bool {
		verdict = string(keys[verdictKey].Value)
		return verdict != ""
	})
	return verdict, err
}

// lead runs the tests on rank 0, writes the report and publishes the verdict.
func (x *exchange) lead(ctx context.Context, p *probe, r *Report) error {
	defer p.announceStep(stepAwait)() // this is what rank 0 does between its other steps

	// Collect from the start, because the key of a rank that crashes disappears.
	collecting, stopCollecting := context.WithCancel(ctx)
	defer stopCollecting()
	collected := make(chan []Rank, 1)
	go func() { collected <- x.collect(collecting, r.WorldSize) }()

	// Join can fail before the other ranks have started. Give them time to connect, since collect
	// does not wait for ranks that are not connected.
	var arrivals sync.WaitGroup
	arrivals.Go(func() { x.awaitArrivals(ctx, r.WorldSize, p.Timeout) })
	x.test(ctx, p)
	arrivals.Wait()

	// The other ranks have the time of one more step to finish.
	deadline := time.AfterFunc(p.Timeout+grace, stopCollecting)
	defer deadline.Stop()

	// collect waits for rank 0 too, so it cannot finish before this marks rank 0 as done.
	err := x.publish(collecting, p.snapshot())
	p.record(stepReport, err)
	r.Ranks = []Rank{p.snapshot()}
	others := <-collected
	r.Ranks = append(r.Ranks, others...)

	r.Interrupted = ctx.Err() != nil
	result := p.write(r)
	verdict := healthy
	if result != nil {
		verdict = result.Error()
	}
	x.announce(ctx, verdict)
	return result
}

// awaitArrivals waits until all ranks are connected, or for timeout.
func (x *exchange) awaitArrivals(ctx context.Context, worldSize int, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_ = x.watch(ctx, rankPrefix, func(keys map[string]rendezvous.KeyValue) bool { return len(keys) >= worldSize })
}

// announce publishes the verdict, and waits until the other ranks have read it.
func (x *exchange) announce(ctx context.Context, verdict string) {
	x.commitBriefly(ctx, rendezvous.Put(verdictKey, []byte(verdict), x.lease.ID))
	x.awaitDepartures(ctx, 0)
}

// commitBriefly applies op within the grace period. It ignores errors, because every wait for op has a limit, and
// ranks that miss the verdict report that themselves.
func (x *exchange) commitBriefly(ctx context.Context, op rendezvous.Op) {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	_, _ = x.store.Txn(ctx, nil, op)
}

// awaitDepartures waits until the keys of all ranks other than self have disappeared, or for the grace period.
func (x *exchange) awaitDepartures(ctx context.Context, self int) {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()

	_ = x.watch(ctx, rankPrefix, func(keys map[string]rendezvous.KeyValue) bool {
		delete(keys, rankKey(self))
		return len(keys) == 0
	})
}

// collect returns the last observations of the ranks other than 0, once every rank that is connected
// is done. It stops early on an error, and the report then shows which ranks did not finish.
func (x *exchange) collect(ctx context.Context, worldSize int) []Rank {
	seen := newRoster(worldSize)
	_ = x.watch(ctx, rankPrefix, func(keys map[string]rendezvous.KeyValue) bool {
		return !slices.ContainsFunc(seen.update(keys), func(k Rank) bool { return !k.Done })
	})

	// This also drops the ranks that never reported, whose entries are still zero.
	return slices.DeleteFunc(seen.ranks, func(k Rank) bool { return k.Rank == 0 })
}

// A roster holds the last observations that each rank has published.
type roster struct {
	ranks     []Rank
	revisions []int64
}

func newRoster(worldSize int) *roster {
	return &roster{ranks: make([]Rank, worldSize), revisions: make([]int64, worldSize)}
}

// update decodes the keys that have changed, and returns the ranks that are connected.
func (r *roster) update(keys map[string]rendezvous.KeyValue) (connected []Rank) {
	for rank := range r.ranks {
		kv, found := keys[rankKey(rank)]
		if !found {
			continue
		}
		if kv.Revision > r.revisions[rank] {
			r.ranks[rank] = decodeRank(rank, kv.Value)
			r.revisions[rank] = kv.Revision
		}
		connected = append(connected, r.ranks[rank])
	}
	return connected
}

// decodeRank decodes published observations. An error becomes a failure of that rank.
func decodeRank(rank int, value []byte) Rank {
	var k Rank
	if err := json.Unmarshal(value, &k); err != nil {
		k.Failures = append(k.Failures, Failure{Step: stepReport, Error: err.Error()})
	}
	k.Rank = rank
	return k
}
