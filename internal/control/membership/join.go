package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// ErrFinished indicates that a spare or a replacement is no longer needed.
var ErrFinished = errors.New("the job has finished without this spare or replacement")

// An InterruptedError is returned by DataPlane.Connect if the first generation of a run loses a rank while it
// connects, so early that Join cannot have returned on any rank. Join then starts over on the other ranks,
// and waits for the lost rank to be restarted.
type InterruptedError struct{ Cause error }

func (e *InterruptedError) Error() string { return e.Cause.Error() }
func (e *InterruptedError) Unwrap() error { return e.Cause }

// A Limit returns ctx with the join timeout.
type Limit func(ctx context.Context) (context.Context, context.CancelFunc)

// Join returns a node in a connected generation. That is either the first generation of a run, which has all
// requested ranks unless c.Auto allows fewer, or a generation of a running group that has admitted this rank. limit
// applies the join timeout. For a worker and in a job with spares, the timeout starts again whenever it expires while a
// group is running, so a spare can wait for as long as the job lasts. [WaitWhileRunning] has the same effect.
func Join(ctx context.Context, c Config, limit Limit, plane DataPlane) (*Node, error) {
	return thisProcess.join(ctx, &c, limit, plane)
}

// WaitWhileRunning returns a context with which Join waits for a running group as long as a spare does. It is for
// callers who know that this process belongs to the job, whose members will then either admit it or finish. By default
// the join timeout applies, because the process may have been started by mistake.
func WaitWhileRunning(ctx context.Context) context.Context {
	return context.WithValue(ctx, waitWhileRunningKey{}, true)
}

type waitWhileRunningKey struct{}

type minSizeKey struct{}

// WithMinSizeOnlyAtStart returns a context with which allreduce.Join applies Config.MinSize only to the start of a
// job whose workers have no ranks. It is for callers that enforce the minimum themselves afterward.
func WithMinSizeOnlyAtStart(ctx context.Context) context.Context {
	return context.WithValue(ctx, minSizeKey{}, true)
}

// IsMinSizeOnlyAtStart reports whether ctx derives from WithMinSizeOnlyAtStart.
func IsMinSizeOnlyAtStart(ctx context.Context) bool { return ctx.Value(minSizeKey{}) != nil }

// maxEvictions is the number of times that a running group may admit and then evict a joining rank before
// Join gives up. Each such attempt interrupts the work of the group.
const maxEvictions = 2

// A joiner is the state of one call of Join.
type joiner struct {
	cfg   *Config
	plane DataPlane

	caller  context.Context
	limit   Limit
	limited context.Context // derived from caller
	cancel  context.CancelFunc

	evictions  int  // from running groups
	isExtended bool // see extendLimit
}

func (p *process) join(ctx context.Context, c *Config, limit Limit, plane DataPlane) (*Node, error) {
	j := &joiner{cfg: c, plane: plane, caller: ctx, limit: limit}
	j.limited, j.cancel = limit(ctx)
	defer func() { j.cancel() }()

	var earlier error
	for {
		retry := false
		n, err := p.open(j.limited, c)
		if err == nil {
			n.reportApplication()
			retry, err = j.enter(n)
			if err == nil {
				p.markJoined(j.seat(n))
				n.startRestartGuard()
				return n, nil
			}
			_ = n.Close() // err is more informative
		}
		if errors.Is(err, ErrFinished) {
			return nil, err
		}

		if errors.Is(err, rendezvous.ErrLost) {
			// The store may have belonged to an earlier group, or the rank that serves it is being restarted. A new
			// store may then appear at the same address, unless the caller has supplied the store.
			retry = c.Store == nil
		}
		if !retry || j.limited.Err() != nil {
			return nil, errors.Join(err, earlier)
		}
		if earlier == nil {
			c.Log.Info("rendezvous was interrupted; starting over", launcher.RankAttr(c.Launch.Rank), "cause", err)
		}
		earlier = err
		sleep(j.limited, p.sys, 10*time.Millisecond)
	}
}

func (j *joiner) seat(n *Node) seat {
	return seat{job: j.cfg.Launch.Job, lineage: n.lineage, slot: n.m.self.Slot}
}

func (j *joiner) restartLimit() {
	j.cancel()
	j.limited, j.cancel = j.limit(j.caller)
}

// extendLimit restarts the join timeout of a worker, because the start delay must not use up the time of a run that
// has had enough workers within the limit. It does so once at most, so that Join ends even if no run follows.
func (j *joiner) extendLimit() {
	if !j.isExtended {
		j.isExtended = true
		j.restartLimit()
	}
}

// enter is one attempt of Join.
func (j *joiner) enter(n *Node) (retry bool, err error) {
	gen, err := j.awaitAdmission(n)
	if err != nil {
		return false, err
	}
	n.adoptRank(gen)

	if gen.First {
		if err := j.plane.Connect(j.limited, gen); err != nil {
			_, interrupted := errors.AsType[*InterruptedError](err)
			return interrupted || errors.Is(err, ErrEvicted), err
		}
		n.Use(gen)
		return false, nil
	}

	if j.waitsForGroup(n, nil) {
		// If a member hangs while the generation connects, the others need more than one join timeout to exclude it.
		err = n.connectPatiently(j.caller, j.plane, &Patience{Limit: j.limit})
		j.restartLimit()
	} else {
		err = n.connect(j.limited, j.plane)
	}
	if !errors.Is(err, ErrEvicted) {
		return false, err
	}

	// This rank may have been evicted only because another rank joined at the same time and hung, so it tries
	// again. That is pointless if the test of the links has found this rank to be unreachable.
	j.evictions++
	unreachable := slices.Contains(n.latest.unreachable, n.latest.Self)
	return !unreachable && j.evictions < maxEvictions, err
}

// awaitAdmission returns the first generation that includes n.
func (j *joiner) awaitAdmission(n *Node) (*Generation, error) {
	a := &applicant{Node: n, plane: j.plane}
	if !n.m.self.isWorker() { // all workers of a process have the same seat
		a.rejoining = n.process.hasJoined(j.seat(n))
	}

	ctx, stop := context.WithCancel(j.caller)
	background := taskGroup{sys: n.sys}
	background.start(func() {
		err := a.standBy(ctx)
		if gaveUp := ctx.Err() == nil; gaveUp {
			n.update(func() { n.refusal = err })
		}
	})
	defer background.wait()
	defer stop()

	for {
		start := n.sys.now()
		gen, err := n.Next(j.limited, nil)
		standsBy := j.waitsForGroup(n, err) && (a.sawGroupSince(start) || a.sawRunFinish())
		if err == nil {
			if standsBy {
				// Connecting gets the full join timeout, however much of it the wait has used.
				j.restartLimit()
			} else if n.m.self.isWorker() && len(gen.Members) < n.m.self.WorldSize {
				j.extendLimit()
			}
			return gen, nil
		}

		timedOut := j.limited.Err() != nil && j.caller.Err() == nil
		if timedOut && standsBy {
			j.restartLimit()
			continue
		}
		if !timedOut || j.isExtended || !a.isAboutToStart(j.caller) {
			return nil, a.explain(err)
		}
		j.extendLimit()
	}
}

// waitsForGroup reports whether n may exceed the join timeout while a group is running. err is the result of its Next.
func (j *joiner) waitsForGroup(n *Node, err error) bool {
	if n.m.self.Standby || n.m.self.isWorker() {
		return true
	}

	// If a live member has this rank, the process has been started by mistake, and the group will not admit it.
	_, isDuplicate := errors.AsType[*rdzv.DuplicateRankError](err)
	return j.caller.Value(waitWhileRunningKey{}) != nil && !isDuplicate
}

// An applicant is a node that is waiting for its first generation. If a group is already running, the
// applicant checks that it could connect to the members, and then marks its join request as ready. It also
// finds out if the group finishes without admitting it.
type applicant struct {
	*Node
	plane     DataPlane
	rejoining bool // this process has had the same rank before, so it is no replacement; never set for a worker

	// Only standBy uses these fields.
	prepared      bool
	finishedSince time.Time // when it first saw that the run had finished
	failingSince  time.Time // since when it has been unable to reach the members; see noteUnreachable
	failingRecord uint64    // the ID of the record at the latest failure

	// The node's lock guards these fields.
	sawGroupAt time.Time // the last time that a group was running; zero if there was none
	probeErr   error     // why the applicant is not ready
}

// standBy prepares the applicant for a running group, and watches for the end of that group. It checks each
// new record, and checks again at intervals. It returns nil when ctx is done, and an error if the applicant
// must give up.
func (a *applicant) standBy(ctx context.Context) error {
	var checked uint64 // the ID of the record for which the applicant is ready
	var checkedAt time.Time
	for ctx.Err() == nil {
		a.mu.Lock()
		record := a.m.public.record.value
		running := a.m.public.running() && !a.m.inRecord()
		if running && a.storeErr() == nil {
			a.sawGroupAt = a.sys.now()
		}
		stranded := a.stranded()
		a.mu.Unlock()

		if stranded {
			a.process.retire(a.session)
			return fmt.Errorf("%w: its rank has closed it, and it only serves the remaining groups", rendezvous.ErrLost)
		}
		if a.sys.now().Sub(checkedAt) > a.ttl { // a spare may lose its network while it waits
			checked = 0
		}
		if !record.Finished {
			a.finishedSince = time.Time{}
		}
		var err error
		switch {
		case record.Finished:
			err = a.checkFinished(ctx, &record)
		case running && record.ID != checked && !a.hasPredecessor(&record):
			var ready bool
			ready, err = a.getReady(ctx, &record)
			if ready {
				checked = record.ID
				checkedAt = a.sys.now()
			}
		}
		if err != nil {
			return err
		}

		// An error of the store ends the wait of Next, and with it ctx.
		interval, cancel := a.sys.withTimeout(ctx, a.checkInterval())
		err = a.wait(interval, func() (bool, error) {
			v := &a.m.public
			started := !running && v.running() && !a.m.inRecord()
			return v.record.value.ID != record.ID || started || a.stranded(), nil
		})
		if err != nil {
			a.sys.wait(interval, nil, time.Time{})
		}
		cancel()
	}
	return nil
}

// stranded reports whether the applicant is waiting for a new run in an embedded store that has been handed
// over to another rank. It would wait there in vain, because the ranks of the new run meet in a new store at
// the original address. The caller holds the node's lock.
func (a *applicant) stranded() bool {
	v := &a.m.public
	awaitsNewRun := a.rejoining || (v.loaded && !v.record.exists())
	return awaitsNewRun && a.storeMoved()
}

// sawGroupSince reports whether a group has been running at some time since start.
func (a *applicant) sawGroupSince(start time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	isRunning := a.m.public.running() && !a.m.inRecord() && a.storeErr() == nil
	return isRunning || !a.sawGroupAt.Before(start)
}

// getReady checks that the applicant could connect to the members of r, and publishes the result in its join
// request. The members admit only an applicant that is ready, so a slow device or a broken network does not
// hold up the running group. An error means that the applicant will never be ready.
func (a *applicant) getReady(ctx context.Context, r *Record) (ready bool, err error) {
	if !a.prepared {
		if err := a.plane.Prepare(ctx, a.store); err != nil {
			return false, fmt.Errorf("prepare to join a running group: %w", err)
		}
		a.prepared = true
	}

	reached, probed, probeErr := a.probeHosts(ctx, r)
	if ctx.Err() != nil {
		return false, nil
	}
	if probeErr == nil && r.Settings != a.m.terms.Settings {
		// The members have answered. Had they not, r might be left over from a crashed run, whose settings do not
		// matter.
		return false, &RefusedError{Cause: settingsError(r.Settings, a.m.terms.Settings)}
	}

	// To become ready, the applicant must reach all probed hosts. To stay ready, half of them are enough,
	// because a spare is needed exactly when some members have stopped answering.
	a.mu.Lock()
	wasReady := a.m.request.ready
	a.mu.Unlock()
	isReady := probeErr == nil || (wasReady && 2*reached >= probed)

	// Log before publishing the readiness. Otherwise the members could admit the spare before it has logged that it is
	// waiting. The logger may block, so it must not run under the lock.
	if isReady && !wasReady && a.m.self.Standby {
		a.family.log.Info("waiting as a spare", launcher.RankAttr(a.m.self.LaunchRank))
	}

	var isAborted bool
	a.update(func() {
		a.m.setReady(isReady)
		a.probeErr = probeErr
		isAborted = a.m.public.abort.exists()
	})
	if isReady || isAborted { // the next record may omit the silent members
		a.failingSince = time.Time{}
		return probeErr == nil, nil
	}
	return false, a.noteUnreachable(r, probeErr)
}

// noteUnreachable handles the failure to reach a group that is not aborted. The fault may be that of a
// member, so it returns nil until the group has had two peer timeouts to detect that itself. After that, it
// returns an error, except for a spare.
func (a *applicant) noteUnreachable(r *Record, probeErr error) error {
	now := a.sys.now()
	switch {
	case a.failingSince.IsZero():
		a.failingSince = now
		a.family.log.Warn("cannot reach the running group; retrying", launcher.RankAttr(a.m.self.LaunchRank), "cause", probeErr)
	case a.failingRecord != r.ID && !auth.IsRejection(probeErr):
		// After overlapping faults, the members may need several records to exclude all silent hosts. Each
		// new record therefore restarts the timeout, unless authentication has failed.
		a.failingSince = now
	}
	a.failingRecord = r.ID

	// A spare keeps trying during an outage of any length. But every applicant gives up soon if its credentials
	// are rejected.
	failing := now.Sub(a.failingSince)
	timedOut := !a.m.self.Standby && failing > 2*a.ttl
	rejected := auth.IsRejection(probeErr) && failing > a.ttl/4
	if timedOut || rejected {
		return fmt.Errorf("cannot reach the running group: %w", probeErr)
	}
	return nil
}

// probeHosts pings one member on each of up to maxFullMesh other hosts of r, in parallel. It returns the
// number of hosts that it has reached, the number that it has tried, and the first error. If there is no
// other host, it pings a local member, and both numbers are 0.
func (a *applicant) probeHosts(ctx context.Context, r *Record) (reached, probed int, err error) {
	var targets, local []*Member
	for _, ranks := range r.ranksByHost() {
		m := &r.Members[ranks[0]]
		if !a.family.hasBeaconTo(m) {
			continue
		}

		switch {
		case m.Host == a.m.self.Host:
			local = append(local, m)
		case len(targets) < maxFullMesh:
			targets = append(targets, m)
		}
	}
	onlyLocal := len(targets) == 0
	if onlyLocal { // this shows nothing about the network, but tells a live group from a crashed one
		targets = local
	}

	errs := make([]error, len(targets))
	probes := taskGroup{sys: a.sys}
	for i, m := range targets {
		probes.start(func() { errs[i] = a.probe(ctx, m) })
	}
	probes.wait()

	refusals := 0
	for i, probeErr := range errs {
		reached += oneIf(probeErr == nil)
		refusals += oneIf(classifyPing(probeErr) == refused)
		if probeErr != nil && err == nil {
			err = fmt.Errorf("%v: %w", ranklist.Process{LaunchRank: targets[i].LaunchRank, Host: targets[i].Label()}, probeErr)
		}
	}

	if onlyLocal { // a frozen member must not make a spare doubt its own network
		return 0, 0, err
	}

	// A refusal normally shows that the member has exited but that its host is reachable. If several hosts were
	// tried and none has answered, however, the refusals may all come from this host's firewall, and do not
	// count.
	if reached > 0 || len(targets) == 1 {
		reached += refusals
	}
	return reached, len(targets), err
}

// probe pings m. An applicant needs the error itself, to tell its user why it cannot join.
func (a *applicant) probe(ctx context.Context, m *Member) error {
	ctx, cancel := a.sys.withRunTimeout(ctx, pingTimeout(a.ttl))
	defer cancel()
	_, err := a.family.detector.ping(ctx, m)
	return err
}

// checkInterval returns the time between the checks in standBy, which is 2 s by default. It is also how long a
// process that finds a finished run waits to see whether a new run is starting.
func (a *applicant) checkInterval() time.Duration {
	const checksPerTimeout = 5
	return CappedTimeout(a.ttl) / checksPerTimeout
}

// sawRunFinish reports whether the run that the applicant was waiting for has just finished. Join then keeps
// waiting past its timeout, so that checkFinished has the time to return ErrFinished.
func (a *applicant) sawRunFinish() bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	// The run may finish up to one interval after standBy last saw it, and checkFinished then waits for another
	// interval. The third interval is a margin.
	isRecent := a.sys.now().Sub(a.sawGroupAt) < 3*a.checkInterval()
	return isRecent && a.m.public.record.value.Finished
}

// checkFinished returns ErrFinished if the applicant was started for the finished run that r describes. A
// process with the launch rank of a lost member may be a late replacement, or the first process of a new run
// with the same job ID. checkFinished therefore waits briefly, and returns nil if a candidate appears that
// can only belong to a new run.
func (a *applicant) checkFinished(ctx context.Context, r *Record) error {
	a.mu.Lock()
	sawGroup := !a.sawGroupAt.IsZero()
	isSurplus := a.isSurplus(r, sawGroup)
	a.mu.Unlock()
	if !isSurplus {
		return nil
	}
	if sawGroup && a.m.self.isSpare() {
		return ErrFinished
	}

	now := a.sys.now()
	if a.finishedSince.IsZero() {
		a.finishedSince = now
	}
	if now.Sub(a.finishedSince) < a.checkInterval() {
		return nil
	}

	v, err := a.read(ctx, a.lineage)
	if err != nil || v.record.value.ID != r.ID {
		return nil //nolint:nilerr // the next check tries again
	}
	if a.m.self.isWorker() {
		if v.isTooLate(a.family) {
			return ErrFinished // once restarted, it can take part in a new run
		}
		return nil
	}

	startsNewRun := func(p *presence) bool {
		mayBeSurplus := p.self.ID == a.m.self.ID || p.hasWaited() || p.self.isSpare() || slices.Contains(r.Lost, p.self.LaunchRank)
		return !mayBeSurplus
	}
	if slices.ContainsFunc(v.candidates(), startsNewRun) {
		return nil
	}
	return fmt.Errorf("%w; a new run needs a new job ID (RINGO_JOB)", ErrFinished)
}

// isSurplus reports whether the applicant may have been started for the finished run that r describes. The caller
// holds the node's lock.
func (a *applicant) isSurplus(r *Record, sawGroup bool) bool {
	self := &a.m.self
	switch {
	case self.isWorker():
		// A fresh worker waits until its join timeout, because further workers may make it a contender.
		return a.m.request.hasWaited()
	case slices.Contains(r.Closed, self.LaunchRank):
		// The previous process with this launch rank finished the run, so nobody would have started a replacement.
		return false
	case self.isSpare() || slices.Contains(r.Lost, self.LaunchRank):
		return true
	default:
		return sawGroup && !a.rejoining
	}
}

// explain adds what the applicant knows to the error of Next.
func (a *applicant) explain(err error) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	// An embedded store may end before the run is marked as finished. If the rank that served it has left a
	// working group, take that for the end of the run.
	if errors.Is(err, rendezvous.ErrLost) {
		v := &a.m.public
		last := v.record.value
		if v.hostLeft.value.Orderly {
			last.Finished = true
			for _, m := range last.Members {
				last.Closed = append(last.Closed, m.LaunchRank)
			}
		}
		if last.Finished && a.isSurplus(&last, !a.sawGroupAt.IsZero()) {
			return ErrFinished
		}
	}

	if a.probeErr != nil && !errors.Is(err, a.probeErr) && !errors.Is(err, ErrFinished) {
		return fmt.Errorf("%w; this rank cannot reach %s", err, a.probeErr.Error())
	}
	return err
}
