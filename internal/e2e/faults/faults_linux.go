package main

import (
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/testhosts"
)

// How soon each healthy rank must have its error, after the fault began.
const (
	crashBound     = 500 * time.Millisecond // the kernel closes a dead process's connections
	freezeBound    = 15 * time.Second       // nothing but silence tells
	partitionBound = 11 * time.Second       // the same, of a host
	joinBound      = 10 * time.Second       // Join ends after joinTimeout
)

// joinTimeout bounds Join where a fault keeps it from ending.
const joinTimeout = 8 * time.Second

// fault is something that happens to jobs.
type fault struct {
	name  string
	hosts int           // at least so many
	bound time.Duration // 0: the job goes on
	// maySurvive says that the job goes on where it has no connection that the fault ends.
	maySurvive bool
	// duringJoin says that inject starts the job itself.
	duringJoin bool
	inject     func(*trial) error
}

// faults are all of them. Who is the right culprit:
//
//   - of a dead, frozen or starved process, its rank; of several, any of them;
//   - of a host that is cut off or mute or deaf, any of its ranks. A host that is cut off names one of the others: from there, they
//     are silent. What a host says that is mute or deaf does not count;
//   - of a way that is cut between two hosts, in one direction or both, any rank of the two;
//   - of a network in halves, for either half, any rank of the other.
var faults = []fault{
	{name: "killed", hosts: 2, bound: crashBound, inject: func(t *trial) error { return t.signal(syscall.SIGKILL, t.randomRanks(1)) }},
	{name: "two killed", hosts: 3, bound: crashBound, inject: func(t *trial) error { return t.signal(syscall.SIGKILL, t.randomRanks(2)) }},
	{name: "all of a host killed", hosts: 2, bound: crashBound, inject: func(t *trial) error { return t.signal(syscall.SIGKILL, t.ranksOn(t.randomHost())) }},
	{name: "store's rank killed", hosts: 2, bound: crashBound, inject: func(t *trial) error { return t.signal(syscall.SIGKILL, []int{0}) }},
	{name: "out of memory", hosts: 2, bound: crashBound, inject: exhaustMemory},
	{name: "frozen", hosts: 2, bound: freezeBound, inject: freeze(1)},
	{name: "two frozen", hosts: 3, bound: freezeBound, inject: freeze(2)},
	{name: "store's rank frozen", hosts: 2, bound: freezeBound, inject: func(t *trial) error { return t.freeze([]int{0}) }},
	{name: "frozen for a while", hosts: 2, inject: freezeBriefly},
	{name: "host cut off", hosts: 2, bound: partitionBound, inject: func(t *trial) error { return t.partition(t.ranksOn(t.randomHost())) }},
	{name: "store's host cut off", hosts: 2, bound: partitionBound, inject: func(t *trial) error { return t.partition(t.ranksOn(t.Hosts[0])) }},
	{name: "halves", hosts: 4, bound: partitionBound, inject: func(t *trial) error {
		return t.partition(append(t.ranksOn(t.net.Hosts[0]), t.ranksOn(t.net.Hosts[1+t.random.IntN(3)])...))
	}},
	{name: "host deaf", hosts: 2, bound: partitionBound, inject: func(t *trial) error { h := t.randomHost(); return t.impairHost(h, nil, h) }},
	{name: "host mute", hosts: 2, bound: partitionBound, inject: func(t *trial) error { h := t.randomHost(); return t.impairHost(h, h, nil) }},
	{name: "one way between two", hosts: 3, bound: partitionBound, maySurvive: true, inject: partitionOneWay},
	{name: "loss for a while", hosts: 2, inject: dropRandomPackets},
	{name: "flapping link", hosts: 2, inject: flap},
	{name: "firewall while running", hosts: 2, inject: func(t *trial) error { return t.net.Drop(nil, nil, testhosts.SYNPackets) }},
	{name: "no descriptors while running", hosts: 2, inject: noDescriptors},
	{name: "firewall in Join", hosts: 2, bound: joinBound, duringJoin: true, inject: firewallDuringJoin},
	{name: "no descriptors in Join", hosts: 2, bound: joinBound, duringJoin: true, inject: fewDescriptors},
	{name: "restarted in Join", hosts: 3, duringJoin: true, inject: restart},
	{name: "second job on the port", hosts: 2, duringJoin: true, inject: startSecondJob},
}

// randomRanks returns n ranks.
func (t *trial) randomRanks(n int) []int { return t.random.Perm(len(t.Hosts))[:n] }

// randomHost returns a host.
func (t *trial) randomHost() *testhosts.Host { return t.net.Hosts[t.random.IntN(len(t.net.Hosts))] }

// ranksOn returns the ranks on a host.
func (t *trial) ranksOn(h *testhosts.Host) (ranks []int) {
	for r, where := range t.Hosts {
		if where == h {
			ranks = append(ranks, r)
		}
	}
	return ranks
}

// markFaulty says that ranks are sick, and that all others are to name one of them.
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

// freeze stops ranks. They thaw when the others have ended, and must end then, too.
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

// freezeBriefly freezes a rank for less time than makes it dead.
func freezeBriefly(t *trial) error {
	v := t.randomRanks(1)
	_ = t.freeze(v)
	t.sleepBetween(100*time.Millisecond, 6*time.Second)
	t.resume()
	t.began = time.Now()
	return nil
}

// exhaustMemory lets a rank use up what memory it may have.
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

// partition parts the hosts of some ranks from those of all others.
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

// drop loses all frames from the first hosts to the second, from the third to the fourth, and so on.
func (t *trial) drop(pairs ...[]*testhosts.Host) error {
	for pair := range slices.Chunk(pairs, 2) {
		if err := t.net.Drop(pair[0], pair[1], ""); err != nil {
			return err
		}
	}
	return nil
}

// impairHost loses what goes from one host to another, where nil is any, and says that h is to blame.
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
