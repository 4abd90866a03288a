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
	ofDeath   = 500 * time.Millisecond // the kernel closes a dead process's connections
	ofFreeze  = 15 * time.Second       // nothing but silence tells
	ofSilence = 11 * time.Second       // the same, of a host
	ofJoin    = 10 * time.Second       // Join ends after joinTimeout
)

// joinTimeout bounds Join where a fault keeps it from ending.
const joinTimeout = 8 * time.Second

// fault is something that happens to jobs.
type fault struct {
	name  string
	hosts int           // at least so many
	bound time.Duration // 0: the job goes on
	// spares says that the job goes on where it has no connection that the fault ends.
	spares bool
	// joining says that inject starts the job itself.
	joining bool
	inject  func(*trial) error
}

// faults are all of them. Who is the right culprit:
//
//   - of a dead, frozen or starved process, its rank; of several, any of them;
//   - of a host that is cut off or mute or deaf, any of its ranks. A host that is cut off names one of the others: from there, they
//     are silent. What a host says that is mute or deaf does not count;
//   - of a way that is cut between two hosts, in one direction or both, any rank of the two;
//   - of a network in halves, for either half, any rank of the other.
var faults = []fault{
	{name: "killed", hosts: 2, bound: ofDeath, inject: func(t *trial) error { return t.signal(syscall.SIGKILL, t.pick(1)) }},
	{name: "two killed", hosts: 3, bound: ofDeath, inject: func(t *trial) error { return t.signal(syscall.SIGKILL, t.pick(2)) }},
	{name: "all of a host killed", hosts: 2, bound: ofDeath, inject: func(t *trial) error { return t.signal(syscall.SIGKILL, t.on(t.host())) }},
	{name: "store's rank killed", hosts: 2, bound: ofDeath, inject: func(t *trial) error { return t.signal(syscall.SIGKILL, []int{0}) }},
	{name: "out of memory", hosts: 2, bound: ofDeath, inject: starve},
	{name: "frozen", hosts: 2, bound: ofFreeze, inject: freeze(1)},
	{name: "two frozen", hosts: 3, bound: ofFreeze, inject: freeze(2)},
	{name: "store's rank frozen", hosts: 2, bound: ofFreeze, inject: func(t *trial) error { return t.freeze([]int{0}) }},
	{name: "frozen for a while", hosts: 2, inject: nap},
	{name: "host cut off", hosts: 2, bound: ofSilence, inject: func(t *trial) error { return t.cut(t.on(t.host())) }},
	{name: "store's host cut off", hosts: 2, bound: ofSilence, inject: func(t *trial) error { return t.cut(t.on(t.Hosts[0])) }},
	{name: "halves", hosts: 4, bound: ofSilence, inject: func(t *trial) error {
		return t.cut(append(t.on(t.net.Hosts[0]), t.on(t.net.Hosts[1+t.random.IntN(3)])...))
	}},
	{name: "host deaf", hosts: 2, bound: ofSilence, inject: func(t *trial) error { h := t.host(); return t.sicken(h, nil, h) }},
	{name: "host mute", hosts: 2, bound: ofSilence, inject: func(t *trial) error { h := t.host(); return t.sicken(h, h, nil) }},
	{name: "one way between two", hosts: 3, bound: ofSilence, spares: true, inject: oneWay},
	{name: "loss for a while", hosts: 2, inject: lose},
	{name: "flapping link", hosts: 2, inject: flap},
	{name: "firewall while running", hosts: 2, inject: func(t *trial) error { return t.net.Drop(nil, nil, testhosts.Openings) }},
	{name: "no descriptors while running", hosts: 2, inject: noDescriptors},
	{name: "firewall in Join", hosts: 2, bound: ofJoin, joining: true, inject: wall},
	{name: "no descriptors in Join", hosts: 2, bound: ofJoin, joining: true, inject: fewDescriptors},
	{name: "restarted in Join", hosts: 3, joining: true, inject: restart},
	{name: "second job on the port", hosts: 2, joining: true, inject: second},
}

// pick returns n ranks.
func (t *trial) pick(n int) []int { return t.random.Perm(len(t.Hosts))[:n] }

// host returns a host.
func (t *trial) host() *testhosts.Host { return t.net.Hosts[t.random.IntN(len(t.net.Hosts))] }

// on returns the ranks on a host.
func (t *trial) on(h *testhosts.Host) (ranks []int) {
	for r, where := range t.Hosts {
		if where == h {
			ranks = append(ranks, r)
		}
	}
	return ranks
}

// blame says that ranks are sick, and that all others are to name one of them.
func (t *trial) blame(ranks []int) {
	t.sick, t.may = ranks, func(int) []int { return ranks }
	t.result.What = fmt.Sprintf("ranks %v", ranks)
}

func (t *trial) signal(s syscall.Signal, ranks []int) error {
	t.blame(ranks)
	for _, r := range ranks {
		t.Ranks[r].Signal(s)
	}
	return nil
}

// freeze stops ranks. They thaw when the others have ended, and must end then, too.
func (t *trial) freeze(ranks []int) error {
	t.thaw = func() {
		for _, r := range ranks {
			t.Ranks[r].Signal(syscall.SIGCONT)
		}
	}
	return t.signal(syscall.SIGSTOP, ranks)
}

func freeze(n int) func(*trial) error { return func(t *trial) error { return t.freeze(t.pick(n)) } }

// nap freezes a rank for less time than makes it dead.
func nap(t *trial) error {
	v := t.pick(1)
	_ = t.freeze(v)
	t.pause(100*time.Millisecond, 6*time.Second)
	t.thaw()
	t.began = time.Now()
	return nil
}

// starve lets a rank use up what memory it may have.
func starve(t *trial) error {
	v := t.pick(1)
	t.blame(v)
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
	_, err = r.End(t.ctx)
	t.began = time.Now()
	return err
}

// cut parts the hosts of some ranks from those of all others.
func (t *trial) cut(side []int) error {
	var other []int
	var here, there []*testhosts.Host
	for r, h := range t.Hosts {
		if slices.Contains(side, r) {
			here = append(here, h)
		} else {
			other, there = append(other, r), append(there, h)
		}
	}
	t.result.What = fmt.Sprintf("ranks %v from %v", side, other)
	t.may = func(r int) []int {
		if slices.Contains(side, r) {
			return other
		}
		return side
	}
	return t.drop(here, there, there, here)
}

// drop loses all frames from the first hosts to the second, from the third to the fourth, and so on.
func (t *trial) drop(ways ...[]*testhosts.Host) error {
	for pair := range slices.Chunk(ways, 2) {
		if err := t.net.Drop(pair[0], pair[1], ""); err != nil {
			return err
		}
	}
	return nil
}

// sicken loses what goes from one host to another, where nil is any, and says that h is to blame.
func (t *trial) sicken(h, from, to *testhosts.Host) error {
	t.blame(t.on(h))
	return t.drop(some(from), some(to))
}

func some(h *testhosts.Host) []*testhosts.Host {
	if h == nil {
		return nil
	}
	return []*testhosts.Host{h}
}

func oneWay(t *trial) error {
	two := t.random.Perm(len(t.net.Hosts))
	a, b := t.net.Hosts[two[0]], t.net.Hosts[two[1]]
	ranks := append(t.on(a), t.on(b)...)
	t.may = func(int) []int { return ranks }
	t.result.What = fmt.Sprintf("from ranks %v to %v", t.on(a), t.on(b))
	return t.drop(some(a), some(b))
}
