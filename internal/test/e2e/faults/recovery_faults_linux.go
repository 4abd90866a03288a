package faults

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// A recoveryFault is one kind of fault for the recovery oracle.
type recoveryFault struct {
	name   string
	inject injector
}

// An injector marks the processes that its fault may remove, and then causes the fault. It returns false,
// without any effect, if the fault does not apply to the round.
type injector func(*round) (applied bool)

// recoveryFaults can occur at any point of a round.
var recoveryFaults = []recoveryFault{
	{"killed", onVictim((*round).kill)},
	{"rank 0 killed", (*round).killRankZero},
	{"all ranks of a host killed", onVictim((*round).killHost)},
	{"killed and restarted at once", onVictim((*round).restart)},
	{"killed in Grow", onVictim((*round).crashInGrow)},
	{"left", onVictim((*round).leave)},
	{"spare killed", onSpare((*round).kill)},
	{"spare frozen", onSpare((*round).freezeSpare)},

	{"frozen", onVictim((*round).freeze)},
	{"frozen for about the peer timeout", onVictim((*round).freezeNearTimeout)},
	{"frozen briefly", disturbance((*round).freezeBriefly)},
	{"collector held up", disturbance((*round).holdCollector)},
	{"job suspended", disturbance((*round).suspendJob)},
	{"job and store suspended", disturbance((*round).suspendJobAndStore)},

	{"joiner killed", always((*round).killJoiner)},
	{"joiner gives up", always((*round).addImpatientJoiner)},
	{"joiner hangs in its first Open", always(addHangingJoiner(1))},
	{"joiner hangs in its second Open", always(addHangingJoiner(2))},
	{"replacement hangs", onVictim((*round).restartHanging)},

	{"store connections reset", always((*round).resetStoreConnections)},
	{"store unreachable", disturbance((*round).isolateStore)},
	{"store restarted", restartStore(syscall.SIGTERM)},
	{"store killed and restarted", restartStore(syscall.SIGKILL)},
	{"etcd leader killed", (*round).killEtcdLeader},

	{"host isolated", disturbance(cutOff(1, outbound|inbound))},
	{"partition into halves", disturbance(cutOff(2, outbound|inbound))},
	{"host cannot send", disturbance(cutOff(1, outbound))},
	{"host cannot receive", disturbance(cutOff(1, inbound))},
	{"host loses its data network", cutDataNetwork(outbound|inbound, "")},
	{"host cannot send data", cutDataNetwork(outbound, "")},
	{"host receives no large packets", cutDataNetwork(inbound, testhosts.LargePackets)},
	{"one-way partition", disturbance((*round).blockOnePath)},
	{"transient packet loss", disturbance(dropBriefly(testhosts.RandomPackets(5)))},
	{"transient firewall", disturbance(dropBriefly(testhosts.SYNPackets))},
	{"flapping link", disturbance((*round).flapLink)},
}

// openingFaults need an intact group, so they can only come first in a round.
var openingFaults = []recoveryFault{
	{"second kill in Shrink", always(crashInRecovery(harness.InShrink))},
	{"second kill in Agree", always(crashInRecovery(harness.InAgree))},
	{"no descriptors in Shrink", always((*round).exhaustDescriptors)},
	{"stuck", onVictim((*round).stall)},
	{"host cut off from the store", always((*round).cutOffFromStore)},
	{"kill while a host is cut off from the store", (*round).killWhileCutOffFromStore},
}

// always applies a fault to any round.
func always(inject func(*round)) injector {
	return func(r *round) bool {
		inject(r)
		return true
	}
}

// onVictim applies a fault to a random one of the round's victims, if any remain.
func onVictim(inject func(*round, *process)) injector {
	return func(r *round) bool {
		victims := r.victims()
		if len(victims) == 0 {
			return false
		}
		inject(r, victims[0])
		return true
	}
}

// onSpare applies a fault to a random healthy process that was not a member when the round began, if the job
// has spares. An earlier fault may have made it one since.
func onSpare(inject func(*round, *process)) injector {
	return func(r *round) bool {
		spares := r.ranksWhere(func(p *process) bool { return p.fate == healthy && !slices.Contains(r.members, p) })
		if r.shape.spares == 0 || len(spares) == 0 {
			return false
		}
		inject(r, pick(r.random, spares))
		return true
	}
}

// disturbance applies a fault unless the round already has a disturbance; see round.disturbed.
func disturbance(inject func(*round)) injector {
	return func(r *round) bool {
		if r.disturbed {
			return false
		}
		r.disturbed = true
		inject(r)
		return true
	}
}

// Faults that end processes.

func (r *round) kill(p *process) {
	r.mark(p, doomed)
	p.Kill()
}

func (r *round) killRankZero() bool {
	if !slices.Contains(r.victims(), r.ranks[0]) {
		return false
	}
	r.kill(r.ranks[0])
	return true
}

func (r *round) killHost(victim *process) {
	for _, p := range r.ranks {
		if p.Host == victim.Host {
			r.kill(p)
		}
	}
}

// restart starts a replacement while the killed process may still hold its lease.
func (r *round) restart(p *process) {
	r.kill(p)
	r.replace(p.Number, harness.Override{})
}

func (r *round) leave(p *process) {
	r.mark(p, doomed)
	p.Leave()
}

// crashInGrow makes p crash while the group admits a new rank.
func (r *round) crashInGrow(p *process) {
	r.addJoiner(healthy, harness.Override{})
	r.mark(p, doomed)
	p.CrashIn(harness.InGrow, r.between(3*time.Millisecond, 23*time.Millisecond))
	time.AfterFunc(2*peerTimeout, p.Kill) // in case the command missed the call
}

// crashInRecovery kills one rank, and makes another crash during the resulting call.
func crashInRecovery(call harness.Call) func(*round) {
	return func(r *round) {
		victims := r.victims()
		second, first := victims[0], victims[1]

		r.mark(second, doomed)
		second.CrashIn(call, r.upToAnyScale(peerTimeout, 12))
		r.sleep(200 * time.Millisecond) // for the command to arrive
		r.kill(first)
	}
}

// exhaustDescriptors kills one rank and leaves another unable to open the next group's connections.
func (r *round) exhaustDescriptors() {
	victims := r.victims()
	starved, killed := victims[0], victims[1]

	r.mark(starved, doomed)
	r.check(starved.ForbidNewDescriptors())
	r.kill(killed)
	r.afterRecovery(starved.Kill) // it cannot reconnect to the store
}

// Faults that stop processes.

func (r *round) freeze(p *process) {
	r.mark(p, fenced)
	p.Freeze()
	r.afterRecovery(p.Thaw)
}

// freezeSpare freezes a spare, which the group may try to admit.
func (r *round) freezeSpare(p *process) {
	r.mark(p, suspect)
	p.Freeze()
	r.afterRecovery(p.Thaw)
}

// freezeNearTimeout thaws a rank at about the time when the others evict it.
func (r *round) freezeNearTimeout(p *process) {
	r.mark(p, suspect)
	harness.Suspend(r.ctx, peerTimeout*3/4+r.upTo(peerTimeout/3), p.Rank)
}

func (r *round) freezeBriefly() {
	duration := r.upTo(peerTimeout / 2)
	p := pick(r.random, r.ranks)
	harness.Suspend(r.ctx, duration, p.Rank)
}

// holdCollector keeps the goroutines of a member from running. It must not be evicted for that.
func (r *round) holdCollector() {
	duration := r.longerThanLease()
	pick(r.random, r.members).HoldCollector(duration)
	r.sleep(duration)
}

// stall makes a rank stop calling collectives. No other fault may abort the group, because Shrink
// would then wait for the rank until the join timeout.
func (r *round) stall(p *process) {
	r.mark(p, fenced)
	p.Stall()
	r.afterRecovery(p.Unstall)
	r.closed = true
}

// longerThanLease returns a random duration during which a lease that is not renewed would expire.
func (r *round) longerThanLease() time.Duration {
	return r.between(peerTimeout, peerTimeout*3/2)
}

// suspendJob stops all ranks at once, as a scheduler would. None may be evicted for it.
func (r *round) suspendJob() {
	var all []*harness.Rank
	for _, p := range slices.Concat(r.ranks, r.joiners) {
		all = append(all, p.Rank)
	}
	harness.Suspend(r.ctx, r.longerThanLease(), all...)
}

func (r *round) suspendJobAndStore() {
	r.check(r.store.Freeze())
	r.suspendJob()
	r.check(r.store.Thaw())
}

// Faults of ranks that are joining.

func (r *round) killJoiner() {
	p := r.addJoiner(doomed, harness.Override{})
	if p == nil {
		return
	}
	r.sleep(r.upTo(150 * time.Millisecond))
	r.kill(p)
}

// addImpatientJoiner starts a rank whose Join times out at about the time of the group's next Grow.
func (r *round) addImpatientJoiner() {
	plan := r.plan
	plan.JoinTimeout = r.between(10*time.Millisecond, 130*time.Millisecond)
	r.addJoiner(doomed, harness.Override{Plan: plan})
}

// hanging returns the override for a process that hangs in the given call of a driver's Open. It makes the
// first before it is admitted, and the second afterward.
func (r *round) hanging(open int) harness.Override {
	plan := r.plan
	plan.HangInOpen = open
	return harness.Override{Plan: plan}
}

func addHangingJoiner(open int) func(*round) {
	return func(r *round) {
		p := r.addJoiner(doomed, r.hanging(open))
		if p == nil {
			return
		}
		r.afterRecovery(p.Kill)

		// Another fault may keep it from getting that far.
		r.await(p.Name+" to hang", func() bool { return p.hanging || p.exited })
		r.sleep(2 * r.plan.Pause) // for a call of Grow
	}
}

// restartHanging kills a rank and starts a replacement that hangs. In a job with spares, one of those must
// get the place.
func (r *round) restartHanging(p *process) {
	r.kill(p)
	r.replace(p.Number, r.hanging(1+r.random.IntN(2)))

	replacement := r.ranks[p.Number]
	r.mark(replacement, doomed)
	r.afterRecovery(replacement.Kill)
	r.sleep(peerTimeout / 4) // for it to ask to join
}

// Faults of the store. No rank may be lost because of them.

func (r *round) resetStoreConnections() {
	r.check(harness.ResetConnections(r.storeHost))
}

func (r *round) isolateStore() {
	r.check(harness.Partition(r.net, only(r.storeHost), nil))
	r.sleep(r.longerThanLease())
	r.check(r.net.Heal())
}

// restartStore ends the standalone store with signal, and starts it again, possibly after all leases would
// have expired.
func restartStore(signal syscall.Signal) injector {
	return func(r *round) bool {
		store, ok := r.store.(*harness.StandaloneStore)
		if !ok || r.disturbed {
			return false
		}
		r.disturbed = true

		ctx, cancel := context.WithTimeout(r.ctx, phaseTimeout)
		defer cancel()
		if err := store.Stop(ctx, signal); err != nil {
			r.fail(fmt.Errorf("%w: stop the store: %w", errHang, err))
			return true
		}
		r.sleep(r.upToAnyScale(2*peerTimeout, 4))
		r.check(store.Start())
		return true
	}
}

// cutOffFromStore lets the leases of one host expire. Its ranks still reach their peers, so they must stay.
func (r *round) cutOffFromStore() {
	r.closed = true
	r.check(harness.Partition(r.net, only(r.targets[0]), only(r.storeHost)))
	until := time.Now().Add(r.between(2*peerTimeout, 3*peerTimeout))
	r.await("the group to outlast its leases", func() bool {
		// An evicted rank cannot learn of that and exit, so look at the errors.
		for _, p := range r.members {
			if p.last.Kind == harness.Failed {
				r.fail(fmt.Errorf("%w: %s: %s", errLostRank, p.Name, p.last.Text))
			}
		}
		return r.commonGroup(r.members, until) != nil
	})

	r.check(r.net.Heal())
	r.sleep(peerTimeout) // for new leases, without which the next round's faults would cost these ranks
}

// killWhileCutOffFromStore makes the membership change while one host cannot take part in that.
func (r *round) killWhileCutOffFromStore() bool {
	host := r.targets[0]
	victims := slices.DeleteFunc(r.victims(), func(p *process) bool { return p.Host == host })
	if len(victims) == 0 {
		return false
	}

	r.closed = true
	r.impair(only(host), fenced)
	r.check(harness.Partition(r.net, only(host), only(r.storeHost)))
	r.sleep(r.upTo(2 * peerTimeout))
	r.kill(victims[0])
	return true
}

func (r *round) killEtcdLeader() bool {
	etcd, ok := r.store.(*harness.EtcdStore)
	if !ok || etcd.Degraded() {
		return false
	}

	ctx, cancel := context.WithTimeout(r.ctx, phaseTimeout)
	defer cancel()
	if err := etcd.KillLeader(ctx); err != nil {
		r.fail(err)
		return true
	}
	r.afterRecovery(func() { r.check(etcd.Repair()) })
	return true
}

// Faults of the network.

// directions is a set of directions of traffic, as seen from the hosts that a fault hits.
type directions int

const (
	outbound directions = 1 << iota
	inbound
)

// cutOff separates n hosts from the other hosts and the store.
func cutOff(n int, blocked directions) func(*round) {
	return func(r *round) {
		victims := r.targets[:n]
		rest := append([]*testhosts.Host{r.spared, r.storeHost}, r.targets[n:]...)

		r.impair(victims, fenced)
		r.block(victims, rest, blocked, "")
	}
}

// block drops the packets that match between victims and rest; see testhosts.Network.Drop.
func (r *round) block(victims, rest []*testhosts.Host, blocked directions, match string) {
	if blocked&outbound != 0 {
		r.check(r.net.Drop(victims, rest, match))
	}
	if blocked&inbound != 0 {
		r.check(r.net.Drop(rest, victims, match))
	}
}

// cutDataNetwork separates a host from the other hosts, but not from the store. Only the number of ranks on
// each side then shows which one has the fault, so the healthy ranks must be the majority, and no other fault
// may follow. If match is not empty, only the packets that match are lost.
func cutDataNetwork(blocked directions, match string) injector {
	return func(r *round) bool {
		host := r.targets[0]
		inside := r.ranksWhere(func(p *process) bool { return p.Host == host })
		outside := r.healthyMembers(func(h *testhosts.Host) bool { return h != host })
		if r.disturbed || len(outside) <= len(inside) {
			return false
		}

		r.closed = true
		r.impair(only(host), fenced)
		r.block(only(host), append(only(r.spared), r.targets[1:]...), blocked, match)
		return true
	}
}

// blockOnePath drops the packets from one host to another. Both still reach the store, so the ranks of
// one of them may be evicted, or none if the job does not use the path.
func (r *round) blockOnePath() {
	from, to := r.targets[0], r.targets[1]
	ends := [2][]*process{
		r.healthyMembers(func(h *testhosts.Host) bool { return h == from }),
		r.healthyMembers(func(h *testhosts.Host) bool { return h == to }),
	}
	r.impair([]*testhosts.Host{from, to}, suspect)
	r.pathEnds = ends

	r.check(harness.Block(r.net, only(from), only(to)))
	r.sleep(5 * r.plan.Pause) // for every message size to be used
}

// dropBriefly drops the packets that match, for too short a time to cost a rank.
func dropBriefly(match string) func(*round) {
	return func(r *round) {
		r.check(harness.DropFor(r.ctx, r.upTo(peerTimeout/4), r.net, match))
	}
}

func (r *round) flapLink() {
	r.check(harness.UnplugFor(r.ctx, r.upTo(peerTimeout/5), r.net, r.targets[0]))
}
