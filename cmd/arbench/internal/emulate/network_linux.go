package emulate

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/sys/nshost"
)

const (
	device = "eth0" // on every host
	mtu    = 9000

	// maxPacket exceeds the length of the segments that TCP passes to a device at once, with their headers.
	maxPacket = 68 << 10
	// queuePackets is the length of the kernel's queues. TCP's windows keep them from filling up.
	queuePackets = 30_000
)

// Network is a set of emulated hosts. It is safe for concurrent use.
type Network struct {
	spec      Spec
	hosts     []*nshost.Host // the first is that of this process
	tunSwitch *tunSwitch
}

// Start makes this process the first of the hosts that [Hosts] names, and creates the others. They are connected
// by a switch in this process, which takes its random choices from seed and calls fail if it stops working.
// The process must be [Isolated], and may call Start only once. Start disables its garbage collector.
func Start(spec Spec, seed uint64, fail func(error)) (*Network, error) {
	if !Isolated() { // the following would change the real machine
		return nil, errors.New("the process is not isolated")
	}
	for _, program := range []string{"ip", "nsenter"} {
		if _, err := exec.LookPath(program); err != nil {
			return nil, fmt.Errorf("%w; install iproute2 and util-linux", err)
		}
	}

	n := &Network{spec: spec}
	if err := n.bootHosts(Hosts(spec.Hosts)); err != nil {
		return nil, fmt.Errorf("%w; %s", err, privilegeAdvice)
	}
	if err := n.connect(seed, fail); err != nil {
		return nil, err
	}
	for _, h := range n.hosts {
		if err := n.configure(h); err != nil {
			return nil, err
		}
	}
	return n, n.writeLogin()
}

// String says how accurate the links have been so far, and how TCP runs on them.
func (n *Network) String() string { return n.tunSwitch.String() }

// Record returns the totals of all packets so far.
func (n *Network) Record() Record { return n.tunSwitch.Record() }

// Close destroys the other hosts. Their processes and the switch end with this process.
func (n *Network) Close() {
	for _, h := range n.hosts[1:] {
		h.Halt()
	}
}

func (n *Network) bootHosts(names []string) error {
	if err := nshost.SetUp(names[0]); err != nil {
		return err
	}
	if err := syscall.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	n.hosts = []*nshost.Host{{Name: names[0]}}

	for _, name := range names[1:] {
		h, err := nshost.Boot(name, 0)
		if err != nil {
			return err
		}
		n.hosts = append(n.hosts, h)
	}
	return nil
}

// connect creates the device of each host, and starts the switch.
func (n *Network) connect(seed uint64, fail func(error)) (err error) {
	n.tunSwitch, err = newTUNSwitch(n.hosts, n.spec, seed)
	if err != nil {
		return fmt.Errorf("%w; run modprobe tun, or give a container that device", err)
	}

	// The switch keeps one of the runtime's processors even while it waits. It reuses its packets, so a
	// garbage collection would free almost nothing, and would pause the switch until the other threads get a CPU.
	runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + 1)
	debug.SetGCPercent(-1)

	go func() { fail(fmt.Errorf("emulated switch: %w", n.tunSwitch.run())) }()
	return nil
}

// configure sets up the device and TCP on h.
func (n *Network) configure(h *nshost.Host) error {
	err := runAll(h,
		"ip link set lo up",
		fmt.Sprintf("ip link set %s mtu %d txqueuelen %d up", device, mtu, queuePackets),
		fmt.Sprintf("ip address add %s/24 dev %s noprefixroute", h.Name, device))
	if err != nil {
		return err
	}

	// One library's connections must not start with what another's have learned.
	if err := setSysctls(h, map[string]string{"tcp_no_metrics_save": "1"}); err != nil {
		return err
	}

	addRoute := fmt.Sprintf("ip route add %s.0/24 dev %s", subnet, device)
	algorithm := n.spec.congestionControl()
	if algorithm == "" {
		return n.configureIdealTCP(h, addRoute)
	}

	// Unlike the sysctl of a namespace, a route may name any algorithm that the kernel has.
	if err := runAll(h, addRoute+" congctl "+algorithm); err != nil {
		return fmt.Errorf("%w; run modprobe tcp_%s, or select another congestion control with tcp=", err, algorithm)
	}
	return nil
}

// configureIdealTCP takes congestion control out of the comparison, and runs addRoute with options to that end.
//
// A library is idle while the others take their turns, and may make only a few calls. Connections therefore
// start with a full window and keep it, as in a long job. No packet is lost, so a retransmission would only
// be a reaction to a long queue or to a receiver that waits for a CPU.
func (n *Network) configureIdealTCP(h *nshost.Host, addRoute string) error {
	const largestBuffer = 512 << 20
	roundTrip := 2 * (n.spec.Latency + n.spec.Distance)
	buffer := min(max(linuxSendBuffer, 2*bytesIn(roundTrip, n.spec.Gbit)), largestBuffer)
	window := buffer / mtu

	err := setSysctls(h, map[string]string{
		"tcp_congestion_control":    "reno",
		"tcp_slow_start_after_idle": "0",
		"tcp_early_retrans":         "0",
		"tcp_wmem":                  fmt.Sprint(4096, buffer, buffer),
		"tcp_rmem":                  fmt.Sprint(4096, 2*buffer, 2*buffer),
	})
	if err != nil {
		return err
	}
	return runAll(h, fmt.Sprintf("%s initcwnd %d initrwnd %d rto_min 1s", addRoute, window, window))
}

// setSysctls sets variables of net.ipv4 on h.
func setSysctls(h *nshost.Host, values map[string]string) error {
	return h.Do(func() error {
		for name, value := range values {
			if err := os.WriteFile("/proc/sys/net/ipv4/"+name, []byte(value), 0); err != nil {
				return err
			}
		}
		return nil
	})
}

// runAll runs commands on h until one fails. Spaces separate their arguments.
func runAll(h *nshost.Host, commands ...string) error {
	for _, command := range commands {
		words := strings.Fields(command)
		if err := h.Run("", words[0], words[1:]...); err != nil {
			return err
		}
	}
	return nil
}

// loginScript is the text of [Login], without the cases that set $enter. Like ssh, it drops the environment,
// so that the launchers forward the same variables as on real hosts.
const loginScript = `#!/bin/sh
for word; do
	shift
	case $word in
	-*) continue ;;
%s
	*) echo "$word is not an emulated host" >&2; exit 255 ;;
	esac
	exec $enter env -i PATH="$PATH" HOME="$HOME" TMPDIR="$TMPDIR" sh -c "$*"
done
`

func (n *Network) writeLogin() error {
	cases := []string{n.hosts[0].Name + ") enter= ;;"}
	for _, h := range n.hosts[1:] {
		cases = append(cases, fmt.Sprintf("%s) enter='nsenter -n -m -u -t %d' ;;", h.Name, h.PID()))
	}
	return os.WriteFile(Login, fmt.Appendf(nil, loginScript, strings.Join(cases, "\n")), 0o700)
}
