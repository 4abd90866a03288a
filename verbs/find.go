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

// Port describes a port of an RDMA device, as reported by sysfs.
type Port struct {
	Device    string // device name, such as "mlx5_0"
	Number    int    // port number, starting at 1
	NetDevice string // associated network interface; empty for InfiniBand
	Ethernet  bool   // the link layer is Ethernet (RoCE)
	NUMA      int    // NUMA node of the device, or -1 if unknown
	// Distance is the NUMA distance to the nearest CPU in the process's affinity mask: 10 on the
	// same node, typically about 20 on another.
	Distance int
	// Network is the IP subnet of GID on Ethernet, such as "10.9.0.0/24", or the subnet prefix on
	// InfiniBand. Ports on the same network are assumed to reach each other.
	Network string
	// Rate is the link rate per direction in Gbit/s, or 0 if unknown.
	Rate float64
	// GIDIndex is the GID table entry that connections use. On Ethernet it is a routable RoCE v2
	// entry, preferably IPv4, and GID is its address.
	GIDIndex int
	GID      netip.Addr
	// Unusable is the reason why the port cannot be used, or empty if it can.
	Unusable string
}

// String returns "device:number", the format used in Config.Devices.
func (p Port) String() string { return fmt.Sprintf("%s:%d", p.Device, p.Number) }

// Find returns the RDMA ports of this host in order of preference. Usable ports come first. Among
// them, ports on the same network as the first usable port by name are preferred, so that ranks on
// different NUMA nodes still choose the same network. Ties are broken by NUMA distance, then by
// name. A host without RDMA devices yields an empty list and no error.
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
		return cmp.Or(
			strings.Compare(a.Unusable, b.Unusable),
			networkDistance(a, primary)-networkDistance(b, primary),
			cmp.Compare(a.Distance, b.Distance),
		)
	})
	return ports, nil
}

// networkDistance returns 0 if a and b are on the same network and 1 otherwise.
func networkDistance(a, b Port) int {
	if a.Ethernet != b.Ethernet || a.Network != b.Network {
		return 1
	}
	return 0
}

// numaNodes returns the NUMA nodes that contain an allowed CPU.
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

// numaDistance returns the distance from node to the nearest of others. An unknown distance counts
// as local.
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

// readPort reads the attributes of a port from the device's sysfs directory.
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
		p.Unusable = "port state is " + state
		return p
	}
	// Amazon EFA, for example, has no RC queue pairs.
	if layer := readAttr(portDir, "link_layer"); !p.Ethernet && layer != "InfiniBand" {
		p.Unusable = "unsupported link layer " + layer + "; want InfiniBand or Ethernet"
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
		p.Unusable = "no routable RoCE v2 GID; assign an IP address to the network interface"
	}
	return p
}

// networkOf returns the subnet of address a on the named interface, or "" if it is unknown.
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

// scoreGID parses a GID table entry and scores it: 3 for IPv4, 2 for IPv6, 1 for link-local IPv4 and
// 0 if unusable. Every port has a link-local IPv6 GID, even if its network is not configured.
func scoreGID(gid, kind string) (int, netip.Addr) {
	a, err := netip.ParseAddr(gid)
	switch {
	case err != nil || kind != "RoCE v2" || a.IsUnspecified() || a.IsLinkLocalUnicast() && !a.Is4In6():
		return 0, a
	case a.IsLinkLocalUnicast():
		return 1, a.Unmap()
	case a.Is4In6():
		return 3, a.Unmap()
	}
	return 2, a
}

// readAttr returns the trimmed contents of a sysfs file, or "" on error. Reading an unused table
// entry can fail.
func readAttr(dir, name string) string {
	b, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(string(b))
}

// selectPorts returns the ports named in wanted, or the first port if wanted is empty. It fails if
// a port is missing or unusable.
func selectPorts(ports []Port, wanted []string) ([]Port, error) {
	if len(ports) == 0 {
		return nil, errors.New("no RDMA device found")
	}
	if len(wanted) == 0 {
		if ports[0].Unusable != "" {
			return nil, fmt.Errorf("no usable RDMA port: %s", formatPorts(ports))
		}
		return ports[:1], nil
	}
	var picked []Port
	for _, name := range wanted {
		i := slices.IndexFunc(ports, func(p Port) bool { return p.String() == name || p.Device == name })
		if i < 0 {
			return nil, fmt.Errorf("RDMA device %s not found; available: %s", name, formatPorts(ports))
		}
		if cause := ports[i].Unusable; cause != "" {
			return nil, fmt.Errorf("RDMA device %v cannot be used: %s", ports[i], cause)
		}
		picked = append(picked, ports[i])
	}
	return picked, nil
}

// formatPorts lists ports for an error message, with the reason for each unusable one.
func formatPorts(ports []Port) string {
	var all []string
	for _, p := range ports {
		all = append(all, strings.TrimSuffix(p.String()+" ("+p.Unusable+")", " ()"))
	}
	return strings.Join(all, ", ")
}
