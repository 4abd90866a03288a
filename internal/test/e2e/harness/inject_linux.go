package harness

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// Faults of processes.

// Kill sends SIGKILL. The kernel closes the rank's connections, so its peers notice at once.
func (r *Rank) Kill() {
	r.Signal(syscall.SIGKILL)
}

// Freeze stops the rank until Thaw, as a paused VM would. Its connections stay open, so
// only a timeout reveals it.
func (r *Rank) Freeze() {
	r.frozen = true
	r.Signal(syscall.SIGSTOP)
}

// Thaw undoes Freeze.
func (r *Rank) Thaw() {
	r.frozen = false
	r.Signal(syscall.SIGCONT)
}

// Suspend stops ranks and returns when it has resumed them after d. Frozen ranks stay frozen.
func Suspend(ctx context.Context, d time.Duration, ranks ...*Rank) {
	for _, r := range ranks {
		r.Signal(syscall.SIGSTOP)
	}
	sleep.For(ctx, d)
	for _, r := range ranks {
		if !r.frozen {
			r.Signal(syscall.SIGCONT)
		}
	}
}

// HoldCollector keeps the rank's goroutines from running for d; see testenv.HoldCollector. It returns at once.
func (r *Rank) HoldCollector(d time.Duration) {
	r.send(command{HoldCollector: d})
}

// Leave makes the rank close its group before its next step and exit, without telling its peers first.
func (r *Rank) Leave() {
	r.send(command{Leave: true})
}

// Stall makes the rank call no collectives until Unstall. Unlike a frozen rank, it remains alive to its
// peers and the store.
func (r *Rank) Stall() {
	r.send(command{Stall: true})
}

// Unstall undoes Stall. Each command replaces the previous one, so it also cancels a pending CrashIn,
// Leave or Stop.
func (r *Rank) Unstall() {
	r.send(command{})
}

// A Call is a method of Group in which a rank can be told to crash.
type Call string

// The arguments of CrashIn.
const (
	InShrink Call = "Shrink"
	InGrow   Call = "Grow"
	InAgree  Call = "Agree"
)

// CrashIn makes the rank kill itself once a call has run for delay, or else when the call returns. A Grow
// that returns earlier without changing the group does not count.
func (r *Rank) CrashIn(call Call, delay time.Duration) {
	r.send(command{CrashIn: call, CrashDelay: delay})
}

// ExhaustMemory limits the rank's address space and makes it allocate until it crashes. It waits for that.
func (r *Rank) ExhaustMemory(ctx context.Context) error {
	statm, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", r.PID()))
	if err != nil {
		return err
	}
	var mappedPages uint64
	if _, err := fmt.Sscan(string(statm), &mappedPages); err != nil {
		return err
	}

	const headroom = 64 << 20
	if err := r.setLimit(unix.RLIMIT_AS, mappedPages*uint64(os.Getpagesize())+headroom); err != nil {
		return err
	}
	r.send(command{ExhaustMemory: true})
	_, err = r.Wait(ctx)
	return err
}

// ForbidNewDescriptors makes every attempt to open a file or socket fail. Open ones keep working.
func (r *Rank) ForbidNewDescriptors() error {
	const standardStreams = 3
	return r.setLimit(unix.RLIMIT_NOFILE, standardStreams)
}

// CapDescriptors lowers the rank's descriptor limit to just above its highest open descriptor. It can
// still reuse those that it has closed.
func (r *Rank) CapDescriptors() error {
	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", r.PID()))
	if err != nil {
		return err
	}

	var limit uint64
	for _, entry := range entries {
		fd, _ := strconv.ParseUint(entry.Name(), 10, 64) // all names are numeric
		limit = max(limit, fd+1)
	}
	return r.setLimit(unix.RLIMIT_NOFILE, limit)
}

func (r *Rank) setLimit(resource int, limit uint64) error {
	return unix.Prlimit(r.PID(), resource, &unix.Rlimit{Cur: limit, Max: limit}, nil)
}

// WithDescriptorLimit starts a rank that can have at most limit descriptors open.
func WithDescriptorLimit(limit int) Override {
	return Override{Wrapper: []string{"prlimit", fmt.Sprintf("--nofile=%d:%d", limit, limit)}}
}

// Faults of the network. A nil list of hosts means any host. Those that drop packets last until
// Network.Heal.

// Block drops all packets in one direction.
func Block(n *testhosts.Network, from, to []*testhosts.Host) error {
	return n.Drop(from, to, "")
}

// Partition drops all packets between two sets of hosts.
func Partition(n *testhosts.Network, a, b []*testhosts.Host) error {
	if err := Block(n, a, b); err != nil {
		return err
	}
	return Block(n, b, a)
}

// Firewall drops connection requests to hosts. Established connections keep working.
func Firewall(n *testhosts.Network, hosts []*testhosts.Host) error {
	return n.Drop(nil, hosts, testhosts.SYNPackets)
}

// MTUBlackHole drops large packets to hosts, as a misconfigured tunnel would. Heartbeats still arrive.
func MTUBlackHole(n *testhosts.Network, hosts []*testhosts.Host) error {
	return n.Drop(nil, hosts, testhosts.LargePackets)
}

// DropFor drops the packets that match for d; see Network.Drop. It then heals the whole network.
func DropFor(ctx context.Context, d time.Duration, n *testhosts.Network, match string) error {
	if err := n.Drop(nil, nil, match); err != nil {
		return err
	}
	sleep.For(ctx, d)
	return n.Heal()
}

// UnplugFor takes the links of h down for d.
func UnplugFor(ctx context.Context, d time.Duration, n *testhosts.Network, h *testhosts.Host) error {
	if err := n.Unplug(h); err != nil {
		return err
	}
	sleep.For(ctx, d)
	return n.Plug(h)
}

// Throttle permanently limits the rate at which h sends. The rate uses tc syntax, such as "50mbit".
func Throttle(h *testhosts.Host, rate string) error {
	return h.Run("", "tc", "qdisc", "add", "dev", testhosts.Ethernet.Name, "root",
		"tbf", "rate", rate, "burst", "128kb", "latency", "400ms")
}

// ResetConnections aborts all TCP connections of h. It needs a kernel with CONFIG_INET_DIAG_DESTROY.
func ResetConnections(h *testhosts.Host) error {
	return h.Run("", "ss", "--kill", "--tcp", "state", "established")
}
