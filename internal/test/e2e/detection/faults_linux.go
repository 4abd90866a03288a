package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/e2e/job"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// Time limits from the start of a fault until every healthy rank has returned an error.
const (
	crashBound     = 500 * time.Millisecond // the kernel closes a dead process's connections
	freezeBound    = 15 * time.Second       // a stopped process is detected only by a timeout
	partitionBound = 13 * time.Second       // the default peer timeout, plus 3 s to give up on the store
	joinBound      = 10 * time.Second       // Join fails after joinTimeout
)

// joinTimeout is the JoinTimeout for faults that prevent Join from succeeding.
const joinTimeout = 8 * time.Second

// fault describes one kind of injected failure.
type fault struct {
	name  string
	hosts int           // minimum number of hosts
	bound time.Duration // detection time limit, or 0 if the job must survive
	// maySurvive allows the job to continue, since it may not use the affected path.
	maySurvive bool
	// duringJoin means that inject starts the job itself.
	duringJoin bool
	inject     func(*trial) error
}

// faults lists all fault kinds. A healthy rank's error must identify:
//
//   - for killed, frozen or out-of-memory processes, any of their ranks;
//   - for a partition, including an isolated host, any rank on the other side;
//   - for a host that cannot send or cannot receive, any of its ranks (their own errors are not
//     checked);
//   - for a broken path between two hosts, any rank on either host.
var faults = []fault{
	{name: "killed", hosts: 2, bound: crashBound, inject: func(t *trial) error {
		return t.signal(syscall.SIGKILL, t.randomRanks(1))
	}},
	{name: "two killed", hosts: 3, bound: crashBound, inject: func(t *trial) error {
		return t.signal(syscall.SIGKILL, t.randomRanks(2))
	}},
	{name: "all ranks of a host killed", hosts: 2, bound: crashBound, inject: func(t *trial) error {
		return t.signal(syscall.SIGKILL, t.ranksOn(t.randomHost()))
	}},
	{name: "store rank killed", hosts: 2, bound: crashBound, inject: func(t *trial) error {
		return t.signal(syscall.SIGKILL, []int{0})
	}},
	{name: "out of memory", hosts: 2, bound: crashBound, inject: exhaustMemory},
	{name: "frozen", hosts: 2, bound: freezeBound, inject: freeze(1)},
	{name: "two frozen", hosts: 3, bound: freezeBound, inject: freeze(2)},
	{name: "store rank frozen", hosts: 2, bound: freezeBound, inject: func(t *trial) error { return t.freeze([]int{0}) }},
	{name: "frozen briefly", hosts: 2, inject: freezeBriefly},
	{name: "host isolated", hosts: 2, bound: partitionBound, inject: func(t *trial) error {
		return t.partition(t.ranksOn(t.randomHost()))
	}},
	{name: "store host isolated", hosts: 2, bound: partitionBound, inject: func(t *trial) error {
		return t.partition(t.ranksOn(t.Hosts[0]))
	}},
	{name: "partition into halves", hosts: 4, bound: partitionBound, inject: func(t *trial) error {
		return t.partition(append(t.ranksOn(t.net.Hosts[0]), t.ranksOn(t.net.Hosts[1+t.random.IntN(3)])...))
	}},
	{name: "host cannot receive", hosts: 2, bound: partitionBound, inject: func(t *trial) error {
		h := t.randomHost()
		return t.impairHost(h, nil, h)
	}},
	{name: "host cannot send", hosts: 2, bound: partitionBound, inject: func(t *trial) error {
		h := t.randomHost()
		return t.impairHost(h, h, nil)
	}},
	{name: "one-way partition", hosts: 3, bound: partitionBound, maySurvive: true, inject: partitionOneWay},
	{name: "transient packet loss", hosts: 2, inject: dropRandomPackets},
	{name: "flapping link", hosts: 2, inject: flap},
	{name: "firewall while running", hosts: 2, inject: func(t *trial) error {
		return t.net.Drop(nil, nil, testhosts.SYNPackets)
	}},
	{name: "no descriptors while running", hosts: 2, inject: noDescriptors},
	{name: "firewall in Join", hosts: 2, bound: joinBound, duringJoin: true, inject: firewallDuringJoin},
	{name: "no descriptors in Join", hosts: 2, bound: joinBound, duringJoin: true, inject: fewDescriptors},
	{name: "restarted in Join", hosts: 3, duringJoin: true, inject: restart},
	{name: "second job on the port", hosts: 2, duringJoin: true, inject: startSecondJob},
}

// randomRanks returns n distinct random ranks.
func (t *trial) randomRanks(n int) []int { return t.random.Perm(len(t.Hosts))[:n] }

func (t *trial) randomHost() *testhosts.Host { return t.net.Hosts[t.random.IntN(len(t.net.Hosts))] }

// ranksOn returns the ranks that run on h.
func (t *trial) ranksOn(h *testhosts.Host) (ranks []int) {
	for r, where := range t.Hosts {
		if where == h {
			ranks = append(ranks, r)
		}
	}
	return ranks
}

// markFaulty records that the other ranks' errors must identify one of ranks.
func (t *trial) markFaulty(ranks []int) {
	t.faulty, t.validSuspects = ranks, func(int) []int { return ranks }
	t.result.Target = fmt.Sprintf("ranks %v", ranks)
}

func (t *trial) signal(s syscall.Signal, ranks []int) error {
	t.markFaulty(ranks)
	for _, r := range ranks {
		t.Ranks[r].Signal(s)
	}
	return nil
}

// freeze stops ranks with SIGSTOP. They are resumed once the others have failed and must then exit.
func (t *trial) freeze(ranks []int) error {
	t.resume = func() {
		for _, r := range ranks {
			t.Ranks[r].Signal(syscall.SIGCONT)
		}
	}
	return t.signal(syscall.SIGSTOP, ranks)
}

func freeze(n int) func(*trial) error {
	return func(t *trial) error { return t.freeze(t.randomRanks(n)) }
}

// freezeBriefly stops a rank for less than the failure detection timeout.
func freezeBriefly(t *trial) error {
	v := t.randomRanks(1)
	_ = t.freeze(v)
	t.sleepBetween(100*time.Millisecond, 6*time.Second)
	t.resume()
	t.began = time.Now()
	return nil
}

// exhaustMemory limits a rank's address space and makes it allocate until it crashes.
func exhaustMemory(t *trial) error {
	v := t.randomRanks(1)
	t.markFaulty(v)
	r := t.Ranks[v[0]]
	var pages uint64
	statm, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", r.PID()))
	if err == nil {
		_, err = fmt.Sscan(string(statm), &pages)
	}
	if err != nil {
		return err
	}
	limit := pages*uint64(os.Getpagesize()) + 64<<20
	if err := unix.Prlimit(r.PID(), unix.RLIMIT_AS, &unix.Rlimit{Cur: limit, Max: limit}, nil); err != nil {
		return err
	}
	r.Signal(syscall.SIGUSR1)
	_, err = r.Wait(t.ctx)
	t.began = time.Now()
	return err
}

// partition disconnects the hosts of the ranks in side from all other hosts.
func (t *trial) partition(side []int) error {
	var other []int
	var sideHosts, otherHosts []*testhosts.Host
	for r, h := range t.Hosts {
		if slices.Contains(side, r) {
			sideHosts = append(sideHosts, h)
		} else {
			other, otherHosts = append(other, r), append(otherHosts, h)
		}
	}
	t.result.Target = fmt.Sprintf("ranks %v from %v", side, other)
	t.validSuspects = func(r int) []int {
		if slices.Contains(side, r) {
			return other
		}
		return side
	}
	return t.drop(sideHosts, otherHosts, otherHosts, sideHosts)
}

// drop takes (from, to) pairs of host lists and drops all packets in those directions.
func (t *trial) drop(pairs ...[]*testhosts.Host) error {
	for pair := range slices.Chunk(pairs, 2) {
		if err := t.net.Drop(pair[0], pair[1], ""); err != nil {
			return err
		}
	}
	return nil
}

// impairHost marks the ranks on h as faulty and drops packets in one direction. A nil from or to
// means any host.
func (t *trial) impairHost(h, from, to *testhosts.Host) error {
	t.markFaulty(t.ranksOn(h))
	return t.drop(hostList(from), hostList(to))
}

func hostList(h *testhosts.Host) []*testhosts.Host {
	if h == nil {
		return nil
	}
	return []*testhosts.Host{h}
}

func partitionOneWay(t *trial) error {
	two := t.random.Perm(len(t.net.Hosts))
	a, b := t.net.Hosts[two[0]], t.net.Hosts[two[1]]
	ranks := append(t.ranksOn(a), t.ranksOn(b)...)
	t.validSuspects = func(int) []int { return ranks }
	t.result.Target = fmt.Sprintf("from ranks %v to %v", t.ranksOn(a), t.ranksOn(b))
	return t.drop(hostList(a), hostList(b))
}

// dropRandomPackets causes 1-5% packet loss for a few seconds.
func dropRandomPackets(t *trial) error {
	percent := 1 + t.random.IntN(5)
	t.result.Target = fmt.Sprintf("%d %%", percent)
	if err := t.net.Drop(nil, nil, testhosts.RandomPackets(percent)); err != nil {
		return err
	}
	t.sleepBetween(time.Second, 5*time.Second)
	t.began = time.Now()
	return t.net.Heal()
}

// flap takes a host's link down and up again, up to three times.
func flap(t *trial) error {
	h := t.randomHost()
	t.result.Target = h.Name
	for range 1 + t.random.IntN(3) {
		if err := t.net.Unplug(h); err != nil {
			return err
		}
		t.sleepBetween(100*time.Millisecond, 1500*time.Millisecond)
		if err := t.net.Plug(h); err != nil {
			return err
		}
		t.sleepBetween(100*time.Millisecond, time.Second)
	}
	t.began = time.Now()
	return nil
}

// noDescriptors lowers a rank's RLIMIT_NOFILE to just above its highest open descriptor.
func noDescriptors(t *trial) error {
	v := t.randomRanks(1)[0]
	t.result.Target = fmt.Sprint("rank ", v)
	pid := t.Ranks[v].PID()
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return err
	}
	limit := uint64(0)
	for _, fd := range open {
		n, _ := strconv.ParseUint(fd.Name(), 10, 64) // all names are numeric
		limit = max(limit, n+1)
	}
	return unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: limit}, nil)
}

// firewallDuringJoin blocks incoming connections to one host. Errors on the other hosts must
// include its address.
func firewallDuringJoin(t *trial) error {
	h := t.randomHost()
	t.result.Target = h.Name
	t.wantText = func(r *job.Rank) string {
		if r.Host == h {
			return "" // this rank sees only that its peers never connect
		}
		return h.Addresses[0]
	}
	t.JoinTimeout = joinTimeout
	ranks := append(t.ranksOn(h), -1)
	t.validSuspects = func(int) []int { return ranks }
	if err := t.net.Drop(nil, hostList(h), testhosts.SYNPackets); err != nil {
		return err
	}
	t.began = time.Now()
	return t.Start()
}

// fewDescriptors starts one rank with a limit of 8 file descriptors.
func fewDescriptors(t *trial) error {
	v := t.randomRanks(1)[0]
	t.result.Target = fmt.Sprint("rank ", v)
	t.JoinTimeout = joinTimeout
	t.validSuspects = func(int) []int { return []int{v, -1} }
	t.wantText = func(r *job.Rank) string {
		if r.Number == v {
			return "too many open files"
		}
		return ""
	}
	t.began = time.Now()
	for r := range t.Hosts {
		t.Wrapper = nil
		if r == v {
			t.Wrapper = []string{"prlimit", "--nofile=8:8"}
		}
		if err := t.Start(r); err != nil {
			return err
		}
	}
	return nil
}

// restart kills and restarts a rank that is waiting in Join.
func restart(t *trial) error {
	order := t.randomRanks(len(t.Hosts))
	v, last := order[0], order[len(order)-1]
	t.result.Target = fmt.Sprint("rank ", v)
	if err := t.Start(order[:len(order)-1]...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(t.ctx, hangTimeout)
	defer cancel()
	if _, err := t.Ranks[v].WaitFor(ctx, job.Joining); err != nil {
		return err
	}
	t.sleepBetween(0, time.Second)
	t.Ranks[v].Signal(syscall.SIGKILL)
	if _, err := t.Ranks[v].Wait(ctx); err != nil {
		return err
	}
	t.began = time.Now()
	return t.Start(v, last)
}

// startSecondJob starts another job on the same hosts and port during bootstrap. The second job may
// fail, but must not hang or compute wrong results.
func startSecondJob(t *trial) error {
	other := job.New("second job", job.Plan{Factor: 100, JoinTimeout: joinTimeout}, t.Hosts...)
	t.ID, other.ID = "first", "second"
	order := t.randomRanks(len(t.Hosts))
	if err := t.Start(order[0]); err != nil {
		return err
	}
	t.sleepBetween(0, time.Second)
	if err := other.Start(); err != nil {
		return err
	}
	t.sleepBetween(0, time.Second)
	if err := t.Start(order[1:]...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(t.ctx, joinTimeout+hangTimeout)
	defer cancel()
	for _, r := range other.Ranks {
		if _, err := r.Wait(ctx); err != nil {
			t.result.Hangs++
			r.Signal(syscall.SIGKILL)
		}
		t.countWrongSums(r)
	}
	t.began = time.Now()
	return nil
}
