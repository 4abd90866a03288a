package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/e2e/faults/worker"
	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// A fault is one kind of injected failure.
type fault struct {
	name string
	// inject returns false, without any effect, if the fault does not apply to the round.
	inject func(*round) bool
}

var faults = []fault{
	{"killed", onVictim(kill)},
	{"rank 0 killed", killRankZero},
	{"all ranks of a host killed", onVictim(killHost)},
	{"killed and restarted at once", onVictim(restart)},
	{"killed in Grow", onVictim(crashInGrow)},
	{"left", onVictim(leave)},
	{"frozen", onVictim(freeze)},
	{"frozen for about the peer timeout", onVictim(freezeNearTimeout)},
	{"frozen briefly", disturbance(freezeBriefly)},
	{"job suspended", disturbance(suspend(false))},
	{"job and store suspended", disturbance(suspend(true))},
	{"joiner killed", killJoiner},
	{"joiner gives up", impatientJoiner},
	{"store connections reset", resetStoreConnections},
	{"store unreachable", disturbance(isolateStore)},
	{"etcd leader killed", killLeader},
	{"host isolated", partition(1, true, true)},
	{"partition into halves", partition(2, true, true)},
	{"host cannot send", partition(1, true, false)},
	{"host cannot receive", partition(1, false, true)},
	{"one-way partition", disturbance(breakLink)},
	{"transient packet loss", disturbance(dropBriefly(testhosts.RandomPackets(5)))},
	{"transient firewall", disturbance(dropBriefly(testhosts.SYNPackets))},
	{"flapping link", disturbance(flap)},
}

// openingFaults need an intact group, so they can only come first in a round.
var openingFaults = []fault{
	{"second kill in Shrink", crashInRecovery("Shrink")},
	{"second kill in Agree", crashInRecovery("Agree")},
	{"no descriptors in Shrink", exhaustDescriptors},
	{"stuck", stall},
}

// A round is a set of overlapping faults, followed by the recovery of the full group.
type round struct {
	*job
	spared    *testhosts.Host   // its ranks stay healthy, so that the job can survive
	targets   []*testhosts.Host // the other hosts, in random order
	injected  []string
	restarted []*process // replacements that may not be members yet
	etcdDown  []int      // killed members of etcd
	joiners   []*process // beyond the job's size
	undo      []func()   // end the faults after the survivors have recovered
	// disturbed limits a round to one network fault or harmless delay, since several could add up to a
	// peer timeout.
	disturbed bool
	closed    bool // no more faults may be added
}

// runRound injects up to limit faults, waits for recovery and returns their names.
func (j *job) runRound(limit int) []string {
	hosts := slices.Clone(j.hosts)
	j.random.Shuffle(len(hosts), func(a, b int) { hosts[a], hosts[b] = hosts[b], hosts[a] })
	r := &round{job: j, spared: hosts[0], targets: hosts[1:]}
	candidates := slices.Concat(faults, openingFaults, openingFaults)
	for len(r.injected) < limit && !r.closed && j.ctx.Err() == nil {
		f, start := candidates[j.random.IntN(len(candidates))], time.Now()
		if f.inject(r) {
			j.log.Printf("FAULT: %s, begun %v ago", f.name, time.Since(start))
			r.injected, candidates = append(r.injected, f.name), faults
			j.sleep(j.upTo(time.Second >> j.random.IntN(8)))
		}
	}
	for _, p := range r.joiners {
		p.send(worker.Command{Leave: true})
	}
	j.awaitSurvivors()
	for _, undo := range r.undo {
		undo()
	}
	for _, p := range r.joiners {
		j.await(p.Name+" to exit", func() bool { return p.exited })
		if p.fate == healthy && j.ctx.Err() == nil && p.last.Kind != worker.Left {
			j.cancel(fmt.Errorf("%w: joining %s: %s", errLostRank, p.Name, p.last.Text))
		}
	}
	j.restore()
	return r.injected
}

func (r *round) mark(p *process, f fate) {
	p.fate = max(p.fate, f)
	r.log.Print("target: ", p.Name)
}

// victims returns the ranks that a fault may still remove, in random order.
func (r *round) victims() []*process {
	v := r.filter(func(p *process) bool {
		return p.fate == healthy && p.host != r.spared && !slices.Contains(r.restarted, p)
	})
	r.random.Shuffle(len(v), func(a, b int) { v[a], v[b] = v[b], v[a] })
	return v
}

func onVictim(inject func(*round, *process)) func(*round) bool {
	return func(r *round) bool {
		v := r.victims()
		if len(v) > 0 {
			inject(r, v[0])
		}
		return len(v) > 0
	}
}

func disturbance(inject func(*round)) func(*round) bool {
	return func(r *round) bool {
		if r.disturbed {
			return false
		}
		r.disturbed = true
		inject(r)
		return true
	}
}

func kill(r *round, p *process) {
	r.mark(p, doomed)
	p.Signal(syscall.SIGKILL)
}

func killRankZero(r *round) bool {
	ok := slices.Contains(r.victims(), r.ranks[0])
	if ok {
		kill(r, r.ranks[0])
	}
	return ok
}

func killHost(r *round, v *process) {
	for _, p := range r.filter(func(p *process) bool { return p.host == v.host }) {
		kill(r, p)
	}
}

// restart starts a replacement while the killed process may still hold its lease.
func restart(r *round, p *process) {
	kill(r, p)
	rank := slices.Index(r.ranks, p)
	r.ranks[rank] = cmp.Or(r.launch(rank, len(r.ranks)), p)
	r.restarted = append(r.restarted, r.ranks[rank])
}

// crashInRecovery kills one rank, and another during the resulting call.
func crashInRecovery(call string) func(*round) bool {
	return func(r *round) bool {
		v := r.victims()
		r.mark(v[0], doomed)
		v[0].send(worker.Command{CrashIn: call, Delay: r.upTo(peerTimeout >> r.random.IntN(12))})
		r.sleep(200 * time.Millisecond) // for the command to arrive
		kill(r, v[1])
		return true
	}
}

// exhaustDescriptors kills one rank and leaves another unable to open the next group's connections.
func exhaustDescriptors(r *round) bool {
	v := r.victims()
	r.mark(v[0], doomed)
	r.check(unix.Prlimit(v[0].PID(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: 3}, nil))
	kill(r, v[1])
	r.undo = append(r.undo, func() { v[0].Signal(syscall.SIGKILL) }) // it cannot reconnect to the store
	return true
}

func crashInGrow(r *round, p *process) {
	r.addJoiner(healthy)
	r.mark(p, doomed)
	p.send(worker.Command{CrashIn: "Grow", Delay: 3*time.Millisecond + r.upTo(20*time.Millisecond)})
	time.AfterFunc(2*peerTimeout, func() { p.Signal(syscall.SIGKILL) }) // in case the command missed the call
}

func leave(r *round, p *process) {
	r.mark(p, doomed)
	p.send(worker.Command{Leave: true})
}

func freeze(r *round, p *process) {
	r.mark(p, fenced)
	p.frozen = true
	p.Signal(syscall.SIGSTOP)
	r.undo = append(r.undo, func() { p.Signal(syscall.SIGCONT) })
}

func (r *round) pause(d time.Duration, processes ...*process) {
	for _, p := range processes {
		p.Signal(syscall.SIGSTOP)
	}
	r.sleep(d)
	for _, p := range processes {
		if !p.frozen {
			p.Signal(syscall.SIGCONT)
		}
	}
}

// freezeNearTimeout thaws a rank at about the time when the others evict it.
func freezeNearTimeout(r *round, p *process) {
	r.mark(p, suspect)
	r.pause(peerTimeout*3/4+r.upTo(peerTimeout/3), p)
}

func freezeBriefly(r *round) { r.pause(r.upTo(peerTimeout/2), r.ranks[r.random.IntN(len(r.ranks))]) }

// stall makes a rank stop calling collectives. No other fault may abort the group, because Shrink
// would then wait for the rank until the join timeout.
func stall(r *round) bool {
	p := r.victims()[0]
	r.mark(p, fenced)
	p.send(worker.Command{Stall: true})
	r.undo, r.closed = append(r.undo, func() { p.send(worker.Command{}) }), true
	return true
}

func suspend(withStore bool) func(*round) {
	return func(r *round) {
		if withStore {
			r.signalStore(syscall.SIGSTOP)
			defer r.signalStore(syscall.SIGCONT)
		}
		r.pause(peerTimeout+r.upTo(peerTimeout/2), slices.Concat(r.ranks, r.joiners)...)
	}
}

func (r *round) signalStore(s syscall.Signal) {
	r.server.Signal(s)
	for i := range etcdtest.Size {
		if r.etcd != nil && !slices.Contains(r.etcdDown, i) {
			r.check(r.etcd.Signal(i, s))
		}
	}
}

// addJoiner starts an additional rank on the spared host. It returns nil if the job has failed.
func (r *round) addJoiner(f fate, env ...string) *process {
	rank := (len(r.ranks)+len(r.joiners))*len(r.hosts) + slices.Index(r.hosts, r.spared)
	p := r.launch(rank, rank+1, env...)
	if p != nil {
		p.fate, r.joiners = f, append(r.joiners, p)
		r.await(p.Name+" to start", func() bool { return p.last.Kind != "" })
	}
	return p
}

func killJoiner(r *round) bool {
	if p := r.addJoiner(doomed); p != nil {
		r.sleep(r.upTo(150 * time.Millisecond))
		kill(r, p)
	}
	return true
}

func impatientJoiner(r *round) bool {
	r.addJoiner(doomed, fmt.Sprint("RINGO_JOIN_TIMEOUT=", 10*time.Millisecond+r.upTo(120*time.Millisecond)))
	return true
}

// resetStoreConnections needs a kernel with CONFIG_INET_DIAG_DESTROY.
func resetStoreConnections(r *round) bool {
	r.check(r.storeHost.Run("", "ss", "--kill", "--tcp", "state", "established"))
	return true
}

// isolateStore disconnects all ranks from the store for longer than their leases last.
func isolateStore(r *round) {
	store := []*testhosts.Host{r.storeHost}
	r.check(errors.Join(r.net.Drop(store, nil, ""), r.net.Drop(nil, store, "")))
	r.sleep(peerTimeout + r.upTo(peerTimeout/2))
	r.check(r.net.Heal())
}

func killLeader(r *round) bool {
	if r.etcd == nil || len(r.etcdDown) > 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(r.ctx, hangTimeout)
	defer cancel()
	r.check(r.etcd.WaitHealthy(ctx))
	if leader, err := r.etcd.Leader(ctx); r.check(err) {
		r.etcd.Kill(leader)
		r.etcdDown = []int{leader}
		r.undo = append(r.undo, func() { r.check(r.etcd.Restart(leader)) })
	}
	return true
}

// impair marks the ranks on hosts, and heals the network at the end of the round.
func (r *round) impair(hosts []*testhosts.Host, f fate) {
	for _, p := range r.filter(func(p *process) bool { return slices.Contains(hosts, p.host) }) {
		r.mark(p, f)
	}
	r.undo = append(r.undo, func() { r.check(r.net.Heal()) })
}

// partition cuts n hosts off from the other hosts and the store, in the given directions.
func partition(n int, outbound, inbound bool) func(*round) bool {
	return disturbance(func(r *round) {
		side, rest := r.targets[:n], append([]*testhosts.Host{r.spared, r.storeHost}, r.targets[n:]...)
		r.impair(side, fenced)
		if outbound {
			r.check(r.net.Drop(side, rest, ""))
		}
		if inbound {
			r.check(r.net.Drop(rest, side, ""))
		}
	})
}

// breakLink drops the packets from one host to another. Both still reach the store.
func breakLink(r *round) {
	r.impair(r.targets[:2], suspect)
	r.check(r.net.Drop(r.targets[:1], r.targets[1:2], ""))
	r.sleep(500 * time.Millisecond) // for every message size to be used
}

func dropBriefly(match string) func(*round) {
	return func(r *round) {
		r.check(r.net.Drop(nil, nil, match))
		r.sleep(r.upTo(peerTimeout / 4))
		r.check(r.net.Heal())
	}
}

func flap(r *round) {
	r.check(r.net.Unplug(r.targets[0]))
	r.sleep(r.upTo(peerTimeout / 5))
	r.check(r.net.Plug(r.targets[0]))
}
