package verbs

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Port is a port of an RDMA device, as the system's files describe it.
type Port struct {
	Device    string
	Number    int    // from 1
	NetDevice string // the network device that it belongs to; empty for InfiniBand
	Ethernet  bool
	NUMA      int // node of the device, or -1
	// Distance is how far the device is from the processors that this process may use, as
	// the system counts: 10 within a node, 20 or so beside it.
	Distance int
	// Network is what ports have in common that can reach each other, as far as this
	// machine can tell: on Ethernet the network of GID, as in "10.9.0.0/24", on InfiniBand
	// the subnet's prefix.
	Network string
	// Rate is what the port moves in each direction, in Gbit/s; 0 if it does not say.
	Rate float64
	// GIDIndex is the address that connections use, from the port's table. On
	// Ethernet that is one of RoCE version 2 that can be routed, IPv4 if there is one.
	GIDIndex int
	GID      netip.Addr
	// Unusable says in a clause why the port cannot be used; empty when it can.
	Unusable string
}

// String is the port's name as in Config.Devices.
func (p Port) String() string { return fmt.Sprintf("%s:%d", p.Device, p.Number) }

// Find lists the ports of this machine's RDMA devices: those that can be used first, in
// the order of their names, but ports on the first one's network before others, and of them
// the nearest first. So ranks that are near different ports still reach each other.
func Find() ([]Port, error) { return find("/sys", allowedCPUs()) }

func find(root string, allowed func(cpu int) bool) ([]Port, error) {
	devices, err := os.ReadDir(filepath.Join(root, "class/infiniband"))
	if os.IsNotExist(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	var ports []Port
	near := numaNodes(root, allowed)
	for _, d := range devices {
		dir := filepath.Join(root, "class/infiniband", d.Name())
		numbers, err := os.ReadDir(filepath.Join(dir, "ports"))
		if err != nil {
			return nil, err
		}
		for _, n := range numbers {
			number, err := strconv.Atoi(n.Name())
			if err != nil {
				continue
			}
			p := readPort(dir, d.Name(), number)
			p.Distance = numaDistance(root, near, p.NUMA)
			ports = append(ports, p)
		}
	}
	first := slices.IndexFunc(ports, func(p Port) bool { return p.Unusable == "" })
	if first < 0 {
		return ports, nil
	}
	primary := ports[first]
	slices.SortStableFunc(ports, func(a, b Port) int {
		return cmp.Or(strings.Compare(a.Unusable, b.Unusable), networkDistance(a, primary)-networkDistance(b, primary), cmp.Compare(a.Distance, b.Distance))
	})
	return ports, nil
}

// networkDistance is 1 for ports that may not reach each other, else 0.
func networkDistance(a, b Port) int {
	if a.Ethernet != b.Ethernet || a.Network != b.Network {
		return 1
	}
	return 0
}

// numaNodes lists the NUMA nodes of the processors that are allowed.
func numaNodes(root string, allowed func(cpu int) bool) (list []int) {
	paths, _ := filepath.Glob(filepath.Join(root, "devices/system/node/node*/cpu[0-9]*"))
	for _, path := range paths {
		var node, cpu int
		text := filepath.Base(filepath.Dir(path)) + " " + filepath.Base(path)
		if _, err := fmt.Sscanf(text, "node%d cpu%d", &node, &cpu); err == nil && allowed(cpu) && !slices.Contains(list, node) {
			list = append(list, node)
		}
	}
	return list
}

// numaDistance is that between a node and the nearest of others. What is not known counts
// as near.
func numaDistance(root string, others []int, node int) int {
	const localDistance = 10
	best := math.MaxInt
	for _, other := range others {
		row := strings.Fields(readAttr(root, fmt.Sprintf("devices/system/node/node%d/distance", other)))
		if node < 0 || node >= len(row) {
			return localDistance
		}
		if d, err := strconv.Atoi(row[node]); err == nil {
			best = min(best, d)
		}
	}
	if best == math.MaxInt {
		return localDistance
	}
	return best
}

// readPort reads a port's files.
func readPort(dir, device string, number int) Port {
	portDir := filepath.Join(dir, "ports", strconv.Itoa(number))
	p := Port{Device: device, Number: number, Ethernet: readAttr(portDir, "link_layer") == "Ethernet", NUMA: -1}
	if n, err := strconv.Atoi(readAttr(dir, "device/numa_node")); err == nil {
		p.NUMA = n
	}
	if rate, _, ok := strings.Cut(readAttr(portDir, "rate"), " Gb/sec"); ok {
		p.Rate, _ = strconv.ParseFloat(rate, 64)
	}
	if state := readAttr(portDir, "state"); !strings.Contains(state, "ACTIVE") {
		p.Unusable = "its state is " + state
		return p
	}
	if layer := readAttr(portDir, "link_layer"); !p.Ethernet && layer != "InfiniBand" { // Amazon's EFA, for one, has no reliable connections
		p.Unusable = "its link layer is " + layer + ", neither InfiniBand nor Ethernet"
		return p
	}
	if !p.Ethernet {
		p.Network = readAttr(portDir, "gids/0")
		p.Network = p.Network[:min(len(p.Network), len("fe80:0000:0000:0000"))]
		return p
	}
	best := 0
	for i := range 256 {
		text := readAttr(portDir, fmt.Sprintf("gids/%d", i))
		if text == "" || strings.Trim(text, "0:") == "" { // no entry
			continue
		}
		if score, gid := scoreGID(text, readAttr(portDir, fmt.Sprintf("gid_attrs/types/%d", i))); score > best {
			best, p.GIDIndex, p.GID = score, i, gid
			p.NetDevice = readAttr(portDir, fmt.Sprintf("gid_attrs/ndevs/%d", i))
		}
	}
	p.Network = networkOf(p.NetDevice, p.GID)
	if best == 0 {
		p.Unusable = "it has no address of RoCE version 2 that can be routed; give its network device an IP address"
	}
	return p
}

// networkOf is the network of an address of a network device.
func networkOf(device string, a netip.Addr) string {
	d, err := net.InterfaceByName(device)
	if err != nil {
		return ""
	}
	addrs, _ := d.Addrs()
	for _, have := range addrs {
		if n, err := netip.ParsePrefix(have.String()); err == nil && n.Addr() == a {
			return n.Masked().String()
		}
	}
	return ""
}

// scoreGID ranks an address: 0 for one that cannot be used.
func scoreGID(gid, kind string) (int, netip.Addr) {
	a, err := netip.ParseAddr(gid)
	switch {
	case err != nil || kind != "RoCE v2" || a.IsUnspecified() || a.IsLinkLocalUnicast():
		return 0, a
	case a.Is4In6():
		return 2, a.Unmap()
	}
	return 1, a
}

// readAttr is the content of a file without its newline, empty if there is none: some
// entries of a table cannot be read.
func readAttr(dir, name string) string {
	b, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(string(b))
}

// selectPorts chooses the ports that cfg names, or the first that can be used.
func selectPorts(ports []Port, wanted []string) ([]Port, error) {
	if len(ports) == 0 {
		return nil, errors.New("this machine has no RDMA device")
	}
	if len(wanted) == 0 {
		if ports[0].Unusable != "" {
			return nil, fmt.Errorf("no RDMA port can be used: %s", formatPorts(ports))
		}
		return ports[:1], nil
	}
	var picked []Port
	for _, name := range wanted {
		i := slices.IndexFunc(ports, func(p Port) bool { return p.String() == name || p.Device == name })
		if i < 0 {
			return nil, fmt.Errorf("there is no RDMA device %s; there are %s", name, formatPorts(ports))
		}
		if cause := ports[i].Unusable; cause != "" {
			return nil, fmt.Errorf("RDMA device %v cannot be used: %s", ports[i], cause)
		}
		picked = append(picked, ports[i])
	}
	return picked, nil
}

// formatPorts lists ports, and why those cannot be used that cannot.
func formatPorts(ports []Port) string {
	var all []string
	for _, p := range ports {
		all = append(all, strings.TrimSuffix(p.String()+" ("+p.Unusable+")", " ()"))
	}
	return strings.Join(all, ", ")
}
