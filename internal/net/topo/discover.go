package topo

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const sysfsRoot = "/sys"

// Discover returns the topology of this host under cfg and the environment. It opens each active
// device, because a container may see devices that it cannot use. A host without RDMA devices yields
// no ports and no error. For invalid settings, the error wraps transport.ErrInvalid. If cfg names a
// device that does not exist, the error lists those that do.
func Discover(cfg Settings) (*Topology, error) {
	cfg, err := cfg.Complete()
	if err != nil {
		return nil, err
	}
	return discover(sysfsRoot, cfg, probePort)
}

// discover reads the sysfs tree at root. probe opens a port and completes its description.
func discover(root string, cfg Settings, probe func(*Port) error) (*Topology, error) {
	t := &Topology{
		GPUs:          readGPUs(root),
		NUMADistances: readNUMADistances(root),
	}
	local := readLocalSubnets()
	for _, p := range listPorts(root) {
		err := p.read(root, cfg, local)
		if err == nil {
			err = probe(&p)
		}
		if err != nil {
			p.Unusable = err.Error()
		}
		t.Ports = append(t.Ports, p)
	}

	if err := t.restrict(cfg.Devices); err != nil {
		return nil, err
	}
	if err := t.applyConfiguredFile(cfg.TopologyFile); err != nil {
		return nil, err
	}
	if cfg.GIDIndex == nil {
		t.markForeignPorts(local)
	}
	return t, nil
}

// markForeignPorts handles a container that sees RoCE ports whose addresses belong to another network
// namespace. It marks such a port as unusable if there is a port with an address in this namespace that is at
// least as fast and as close to a GPU. If there is none, the port stays usable, so that a container without
// an RDMA interface of its own can use the addresses of its host.
func (t *Topology) markForeignPorts(local localSubnets) {
	isCandidate := func(p Port) bool { return p.Ethernet && p.Usable() && !p.Excluded && !p.Requested }
	own := FilterPorts(t.Ports, func(p Port) bool { return isCandidate(p) && local.has(p.GID) })

	for i, p := range t.Ports {
		replaces := func(q Port) bool { return q.Rate >= p.Rate && t.tierOfNearestGPU(q) <= t.tierOfNearestGPU(p) }
		if isCandidate(p) && !local.has(p.GID) && slices.ContainsFunc(own, replaces) {
			t.Ports[i].Unusable = "its addresses belong to other network namespaces; list it in RINGO_IB_HCA to use it anyway"
		}
	}
}

// restrict applies Config.Devices by setting Requested and Excluded for each port.
func (t *Topology) restrict(devices []string) error {
	if len(devices) == 0 || len(t.Ports) == 0 {
		return nil
	}
	isExcludeList := strings.HasPrefix(devices[0], "^")

	var names []string
	for _, entry := range devices {
		name := strings.Trim(entry, "^= ") // NCCL marks exact names with "="
		// An exclude list may name devices that this host lacks.
		exists := slices.ContainsFunc(t.Ports, func(p Port) bool { return p.hasName(name) })
		if !exists && !isExcludeList {
			return fmt.Errorf("RDMA device %s not found; available: %s", name, FormatPorts(t.Ports))
		}
		names = append(names, name)
	}

	for i := range t.Ports {
		p := &t.Ports[i]
		listed := slices.ContainsFunc(names, p.hasName)
		if isExcludeList {
			p.Excluded = listed
		} else {
			p.Requested = listed
			p.Excluded = !listed
		}
	}
	return nil
}

// HasPorts reports whether this host has an RDMA port, usable or not.
func HasPorts() bool { return len(listPorts(sysfsRoot)) > 0 }

// listPorts returns the ports in sysfs with only Device and Number set.
func listPorts(root string) []Port {
	dirs, _ := filepath.Glob(filepath.Join(root, "class/infiniband/*/ports/*"))
	slices.SortFunc(dirs, CompareNatural)

	var ports []Port
	for _, dir := range dirs {
		number, err := strconv.Atoi(filepath.Base(dir))
		if err != nil {
			continue
		}
		deviceDir := filepath.Join(dir, "../..")
		ports = append(ports, Port{Device: filepath.Base(deviceDir), Number: number})
	}
	return ports
}

// hasName reports whether name denotes p or its device.
func (p Port) hasName(name string) bool {
	return name == p.Device || name == p.String()
}

// dir returns the port's directory in the sysfs tree at root.
func (p Port) dir(root string) string {
	return filepath.Join(root, "class/infiniband", p.Device, "ports", strconv.Itoa(p.Number))
}

const stateActive = "ACTIVE"

// IsActive reports whether the port is active now, whatever State says.
func (p Port) IsActive() bool { return p.readState(sysfsRoot) == stateActive }

// readState returns the name of the port's current state.
func (p Port) readState(root string) string {
	text := readAttr(p.dir(root), "state") // such as "4: ACTIVE"
	_, state, _ := strings.Cut(text, ": ")
	return state
}

// read fills in the attributes from sysfs. It returns an error if they make the port unusable.
func (p *Port) read(root string, cfg Settings, local localSubnets) error {
	dir := p.dir(root)
	deviceDir := filepath.Join(dir, "../..")
	linkLayer := readAttr(dir, "link_layer")

	// These attributes are also reported for an unusable port.
	p.PCI = readPCIDevice(filepath.Join(deviceDir, "device"))
	p.PhysicalFunction = readPCIDevice(filepath.Join(deviceDir, "device/physfn")).Address
	p.Firmware = readAttr(deviceDir, "fw_ver")
	p.Ethernet = linkLayer == "Ethernet"
	p.State = p.readState(root)
	p.Rate = readRate(dir)

	if p.State != stateActive {
		p.readFormerNetwork(dir, cfg, local)
		return fmt.Errorf("port state is %s", p.State)
	}
	if !p.Ethernet && linkLayer != "InfiniBand" {
		return fmt.Errorf("unsupported link layer %s; want InfiniBand or Ethernet (Amazon EFA is not supported)", linkLayer)
	}
	if err := p.selectPartition(dir, cfg.PKeyIndex); err != nil {
		return err
	}
	if err := p.selectGID(dir, cfg.GIDIndex, local); err != nil {
		return err
	}
	p.Network = p.readNetwork(dir, local)
	return nil
}

// readNetwork returns the network of p, whose GID has been selected.
func (p *Port) readNetwork(dir string, local localSubnets) string {
	if p.Ethernet {
		return local.networkOf(p.GID)
	}

	// Separate fabrics often keep the default prefix, so add the LID of the subnet manager.
	prefix := netip.PrefixFrom(p.GID, 64).Masked()
	return fmt.Sprintf("%v sm %s", prefix, readAttr(dir, "sm_lid"))
}

// readFormerNetwork sets the network of a port that is down, if it has kept its IP address or the LID of
// its subnet manager.
func (p *Port) readFormerNetwork(dir string, cfg Settings, local localSubnets) {
	const noLID = 0xffff
	manager, _ := strconv.ParseUint(readAttr(dir, "sm_lid"), 0, 16)
	hasManager := manager != 0 && manager != noLID
	if !p.Ethernet && !hasManager {
		return
	}

	former := *p
	if err := former.selectGID(dir, cfg.GIDIndex, local); err == nil {
		p.Network = former.readNetwork(dir, local)
	}
}

// selectGID sets GIDIndex, GID and NetDevice from the table entry at index. If that is nil, it takes
// the best entry on Ethernet, and leaves GIDIndex as it is on InfiniBand.
func (p *Port) selectGID(dir string, index *int, local localSubnets) error {
	if index != nil {
		p.GIDIndex = *index
	} else if p.Ethernet {
		best, ok := bestGIDIndex(dir, local)
		if !ok {
			return errors.New("no routable RoCE v2 GID; assign an IP address to the network interface")
		}
		p.GIDIndex = best
	}

	p.GID = readGID(dir, p.GIDIndex)
	if !p.GID.IsValid() {
		return fmt.Errorf("no GID at index %d; unset RINGO_IB_GID_INDEX or set it to an index in %s/gids", p.GIDIndex, dir)
	}
	p.NetDevice = readAttr(dir, fmt.Sprint("gid_attrs/ndevs/", p.GIDIndex))
	return nil
}

// RefreshGID selects the GID of p again if its entry in the GID table has changed. Otherwise it does nothing,
// because it runs for each connection, and selecting a GID lists all addresses of the host, which is slow.
func (p *Port) RefreshGID(index *int) error {
	dir := p.dir(sysfsRoot)
	mayBeRoCEv1 := p.Ethernet && index == nil && readAttr(dir, fmt.Sprint("gid_attrs/types/", p.GIDIndex)) != "RoCE v2"
	if readGID(dir, p.GIDIndex) == p.GID && !mayBeRoCEv1 {
		return nil
	}
	return p.selectGID(dir, index, readLocalSubnets())
}

// readRate returns the rate in Gbit/s of the port in dir, or 0 if it is unknown.
func readRate(dir string) float64 {
	text := readAttr(dir, "rate") // such as "400 Gb/sec (4X NDR)"
	number, _, ok := strings.Cut(text, " Gb/sec")
	if !ok {
		return 0
	}
	rate, _ := strconv.ParseFloat(number, 64)
	return rate
}

// bestGIDIndex returns the first of the entries with the highest score in the GID table of the port in
// dir. ok is false if no entry is usable.
func bestGIDIndex(dir string, local localSubnets) (index int, ok bool) {
	bestIndex := 0
	bestScore := scoreUnusable
	for i := range maxGIDIndex + 1 {
		gid := readGID(dir, i)
		if !gid.IsValid() {
			continue
		}

		kind := readAttr(dir, fmt.Sprint("gid_attrs/types/", i))
		score := scoreGID(gid, kind)
		if score != scoreUnusable && local.has(gid) {
			score += localBonus
		}
		if score > bestScore {
			bestIndex = i
			bestScore = score
		}
		if bestScore == scoreIPv4+localBonus {
			break // no entry can be better
		}
	}
	return bestIndex, bestScore != scoreUnusable
}

// The scores of GIDs on Ethernet, from worst to best.
const (
	scoreUnusable = iota
	scoreLinkLocalIPv4
	scoreIPv6
	scoreIPv4
)

// localBonus is added to the score of an address in this network namespace, and ranks it above all other
// addresses. In a pod, upstream Linux also lists the GIDs of the host and of other pods
// (Mellanox/k8s-rdma-shared-dev-plugin#164).
const localBonus = scoreIPv4

// scoreGID rates a GID of the given type.
func scoreGID(gid netip.Addr, kind string) int {
	switch {
	case kind != "RoCE v2":
		return scoreUnusable
	case gid.IsLinkLocalUnicast() && gid.Is6():
		return scoreUnusable // every port has one, even if its network is not configured
	case gid.IsLinkLocalUnicast():
		return scoreLinkLocalIPv4
	case gid.Is6():
		return scoreIPv6
	default:
		return scoreIPv4
	}
}

// readGID returns an entry of a GID table, or the zero Addr if it is empty.
func readGID(dir string, index int) netip.Addr {
	text := readAttr(dir, fmt.Sprint("gids/", index))
	gid, _ := netip.ParseAddr(text) // the zero Addr for an unreadable entry

	// An empty entry is all zeros, or the default subnet prefix followed by zeros.
	onlyPrefix := netip.AddrFrom16([16]byte{0xfe, 0x80})
	if gid.IsUnspecified() || gid == onlyPrefix {
		return netip.Addr{}
	}
	return gid.Unmap()
}

// localSubnets holds the subnet of each address in this network namespace. It is nil in a sandbox without
// netlink.
type localSubnets map[netip.Addr]netip.Prefix

func readLocalSubnets() localSubnets {
	assigned, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}

	local := localSubnets{}
	for _, a := range assigned {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			local[prefix.Addr()] = prefix.Masked()
		}
	}
	return local
}

// has reports whether addr belongs to this network namespace.
func (l localSubnets) has(addr netip.Addr) bool {
	if l != nil {
		return l[addr].IsValid()
	}

	// A socket can be bound only to a local address.
	socket, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 0)))
	if err != nil {
		return false
	}
	socket.Close()
	return true
}

// networkOf returns the subnet of addr. If the subnet is unknown, it returns a prefix that holds only addr.
// The port then shares its network with no other, so it is matched with the ports of other hosts by position.
// That works whether or not the rails can reach each other.
func (l localSubnets) networkOf(addr netip.Addr) string {
	if subnet, known := l[addr]; known {
		return subnet.String()
	}
	return netip.PrefixFrom(addr, addr.BitLen()).String()
}

const vendorNVIDIA = "0x10de"

// readGPUs returns the NVIDIA GPUs. The class distinguishes them from NVIDIA's other PCI devices.
func readGPUs(root string) []PCIDevice {
	const classDisplayController = "0x03"

	var gpus []PCIDevice
	dirs, _ := filepath.Glob(filepath.Join(root, "bus/pci/devices/*"))
	for _, dir := range dirs {
		if readAttr(dir, "vendor") != vendorNVIDIA {
			continue
		}
		if strings.HasPrefix(readAttr(dir, "class"), classDisplayController) {
			gpus = append(gpus, readPCIDevice(dir))
		}
	}
	return gpus
}

// readPCIDevice returns the location of the device that a sysfs link points to.
func readPCIDevice(link string) PCIDevice {
	d := PCIDevice{NUMA: -1}
	if node, err := strconv.Atoi(readAttr(link, "numa_node")); err == nil {
		d.NUMA = node
	}

	target, _ := filepath.EvalSymlinks(link)
	start := strings.LastIndex(target, "/pci")
	if start < 0 {
		return d // a software device
	}

	// The target lists two directories for each bridge or switch on the way to the device. The first of
	// each pair identifies it:
	//
	//	pci0000:00/0000:00:01.0/0000:01:00.0/0000:02:00.0/0000:03:00.0
	//	host       root port    switch,      switch,      device
	//	bridge                  upstream     downstream
	parts := strings.Split(target[start+1:], "/")
	last := len(parts) - 1
	d.Address = parts[last]
	for i := 0; i < last; i += 2 {
		d.Path = append(d.Path, parts[i])
	}

	if hasRootPort := last >= 2; hasRootPort {
		rootPort := filepath.Join(target[:start], parts[0], parts[1])
		d.OnGrace = readAttr(rootPort, "vendor") == vendorNVIDIA
	}
	return d
}

// readNUMADistances returns the distances between the nodes that are numbered consecutively from 0.
func readNUMADistances(root string) [][]int {
	var rows [][]int
	for node := 0; ; node++ {
		text := readAttr(root, fmt.Sprintf("devices/system/node/node%d/distance", node))
		if text == "" {
			return rows
		}

		var row []int
		for field := range strings.FieldsSeq(text) {
			distance, _ := strconv.Atoi(field)
			row = append(row, distance)
		}
		rows = append(rows, row)
	}
}

// NUMANodes returns the NUMA nodes of this host that contain an allowed CPU.
func NUMANodes(allowed func(cpu int) bool) []int { return numaNodes(sysfsRoot, allowed) }

// numaNodes returns the NUMA nodes that contain an allowed CPU.
func numaNodes(root string, allowed func(cpu int) bool) []int {
	var nodes []int
	cpuDirs, _ := filepath.Glob(filepath.Join(root, "devices/system/node/node*/cpu[0-9]*"))
	for _, cpuDir := range cpuDirs {
		nodeDir := filepath.Dir(cpuDir)
		names := filepath.Base(nodeDir) + " " + filepath.Base(cpuDir)

		var node, cpu int
		if _, err := fmt.Sscanf(names, "node%d cpu%d", &node, &cpu); err != nil {
			continue
		}
		if allowed(cpu) && !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// readAttr returns the trimmed contents of a sysfs file, or "" on error. Reading an unused table
// entry can fail.
func readAttr(dir, name string) string {
	b, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(string(b))
}
