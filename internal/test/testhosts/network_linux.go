package testhosts

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// LAN describes a subnet on which every host has an interface.
type LAN struct {
	// Name is the interface name, such as "eth0".
	Name string
	// Subnet is the /24 prefix, such as "10.99.0". The last octet is the host number, starting at
	// 1.
	Subnet string
	// Disconnected leaves the interfaces up but unable to reach each other.
	Disconnected bool
	// Rate limits what each host sends, in tc syntax, such as "400mbit". The default is no limit.
	// A limited link queues packets for up to 100 ms, regardless of [Network.Queue].
	Rate string
	// MTU, if not 0, replaces the default of 1500. The hosts then also segment their packets as for a wire, so that
	// a rule of [Network.Drop] sees no longer ones.
	MTU int
}

// Ethernet is the default LAN.
var Ethernet = LAN{Name: "eth0", Subnet: "10.99.0"}

// BytesSent returns the transmit counter of the caller's Ethernet interface. Call it in Host.Do or in a
// process on a host.
func BytesSent() (int, error) { return bytesSentBy(Ethernet.Name) }

func bytesSentBy(device string) (int, error) {
	text, err := os.ReadFile("/sys/class/net/" + device + "/statistics/tx_bytes")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(text)))
}

// Network is a set of hosts connected by a switch. The switch is a namespace with one bridge per
// LAN, and each link is a veth pair:
//
//	host1: eth0 ---- switch: host1-eth0 -- bridge eth0 -- host2-eth0 ---- host2: eth0
type Network struct {
	// Hosts are named host1, host2, and so on.
	Hosts []*Host
	// Queue is the time for which the links of Racks and Limit can delay a packet before they drop it. The
	// default is 100 ms.
	Queue time.Duration

	switchHost *Host    // test processes do not run on it
	rules      []string // added by Drop, in nftables syntax
	racks      int      // created by Racks
	routers    []*Host  // the elements of Hosts that were passed to AddBehind
	private    []*Host  // created by AddBehind
}

// New is like Open but closes the Network when t finishes. It skips t if CheckSupport fails.
func New(t testing.TB, hosts int, lans ...LAN) *Network {
	t.Helper()
	testenv.Need(t, "hosts", CheckSupport)

	n, err := Open(hosts, lans...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Close)
	return n
}

// CheckSupport returns an error if this machine cannot emulate hosts.
func CheckSupport() error { return checkSupport() }

var checkSupport = sync.OnceValue(func() error {
	if os.Getuid() != 0 {
		return errors.New("creating network namespaces requires root")
	}

	n, err := Open(1)
	if err != nil {
		return err
	}
	defer n.Close()
	return n.Drop(nil, nil, LargePackets) // needs nftables with support for bridges
})

// Open creates a Network with the given number of hosts. Each gets one interface per LAN, in order;
// the default is Ethernet. The caller must close the Network.
func Open(hosts int, lans ...LAN) (*Network, error) {
	if len(lans) == 0 {
		lans = []LAN{Ethernet}
	}

	n := &Network{}
	if err := n.open(hosts, lans); err != nil {
		n.Close()
		return nil, fmt.Errorf("testhosts: %w", err)
	}
	return n, nil
}

func (n *Network) open(hosts int, lans []LAN) error {
	if err := n.bootAll(hosts); err != nil {
		return err
	}
	if err := n.connect(lans); err != nil {
		return err
	}
	if err := n.configureHosts(lans); err != nil {
		return err
	}
	return n.limitHosts(lans)
}

// limitHosts applies the rates of the LANs that have one.
func (n *Network) limitHosts(lans []LAN) error {
	for _, lan := range lans {
		if lan.Rate == "" {
			continue
		}
		for _, h := range n.Hosts {
			if err := h.limit(lan.Name, lan.Rate, n.queue()); err != nil {
				return err
			}
		}
	}
	return nil
}

// bootAll creates the switch and the hosts.
func (n *Network) bootAll(hosts int) error {
	// The switch stays in the parent PID namespace so that it can refer to the hosts by PID.
	switchHost, err := boot("switch", 0)
	if err != nil {
		return err
	}
	n.switchHost = switchHost

	for i := range hosts {
		h, err := boot(fmt.Sprint("host", i+1), syscall.CLONE_NEWIPC|syscall.CLONE_NEWPID)
		if err != nil {
			return err
		}
		n.Hosts = append(n.Hosts, h)
	}
	return nil
}

// connect creates a bridge for each LAN and links every host to it.
func (n *Network) connect(lans []LAN) error {
	var commands strings.Builder
	for _, lan := range lans {
		fmt.Fprintf(&commands, "link add %s type bridge mcast_snooping 0\n", lan.Name)
		fmt.Fprintf(&commands, "link set %s up\n", lan.Name)
	}

	for _, h := range n.Hosts {
		for _, lan := range lans {
			port := h.port(lan)
			fmt.Fprintf(&commands, "link add %s type veth peer name %s netns %d\n", port, lan.Name, h.PID())
			if lan.MTU != 0 {
				fmt.Fprintf(&commands, "link set %s mtu %d\n", port, lan.MTU)
			}
			if !lan.Disconnected {
				fmt.Fprintf(&commands, "link set %s master %s\n", port, lan.Name)
			}
			fmt.Fprintf(&commands, "link set %s up\n", port)
		}
	}
	return n.switchHost.Run(commands.String(), "ip", "-batch", "-")
}

// configureHosts gives each host its addresses and its own /proc.
func (n *Network) configureHosts(lans []LAN) error {
	for i, h := range n.Hosts {
		var commands strings.Builder
		commands.WriteString("link set lo up\n")
		for _, lan := range lans {
			address := fmt.Sprintf("%s.%d", lan.Subnet, i+1)
			h.Addresses = append(h.Addresses, address)
			fmt.Fprintf(&commands, "addr add %s/24 dev %s\n", address, lan.Name)
			if lan.MTU != 0 {
				fmt.Fprintf(&commands, "link set %s mtu %d gso_max_segs 1\n", lan.Name, lan.MTU)
			}
			fmt.Fprintf(&commands, "link set %s up\n", lan.Name)
		}

		// /proc shows the PID namespace of the process that mounts it. nshost.Boot cannot do this,
		// because only the children of a thread move to the PID namespace that it enters.
		if err := h.Run(commands.String(), "sh", "-c", "mount -t proc proc /proc && ip -batch -"); err != nil {
			return err
		}
	}
	return nil
}

// Close destroys the hosts and kills their processes.
func (n *Network) Close() {
	for _, h := range slices.Concat(n.private, n.Hosts) {
		h.Halt()
	}
	if n.switchHost != nil { // nil if Open failed early
		n.switchHost.Halt()
	}
}
