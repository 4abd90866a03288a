package emulator

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// onlineCPUs is the number of CPUs that every host reports, as a DGX H100 does. It selects the cost model.
	onlineCPUs = 112
	fullWidth  = 16 // lanes

	// machineProc is where a host sees the /proc of the real machine, which lists the processes of all hosts.
	machineProc = "/sys/emulator/proc"
)

// realDirs lists the directories of the kernel's sysfs that remain visible.
var realDirs = []string{"/sys/class/net", "/sys/devices/virtual", "/sys/fs/cgroup"}

// mountSysfs hides /sys below a file system that has only realDirs and machineProc. It must run in
// testhosts.Host.Do.
func mountSysfs() error {
	var hidden []int
	for _, dir := range realDirs {
		fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open %s: %w", dir, err)
		}
		defer unix.Close(fd)
		hidden = append(hidden, fd)
	}

	if err := mount("tmpfs", "/sys", "tmpfs", 0); err != nil {
		return err
	}
	// This thread is still in the PID namespace of the machine, which is the one that the mount shows.
	if err := mount("proc", machineProc, "proc", 0); err != nil {
		return err
	}
	for i, dir := range realDirs {
		source := fmt.Sprintf("%s/self/fd/%d", machineProc, hidden[i])
		if err := mount(source, dir, "", unix.MS_BIND|unix.MS_REC); err != nil {
			return err
		}
	}
	return nil
}

func mount(source, dir, fsType string, flags uintptr) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(source, dir, fsType, flags, ""); err != nil {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	return nil
}

// attributes holds the values of the files of a directory.
type attributes map[string]any

// A sysfsWriter fills /sys. Paths are relative to that. After an error, it does nothing.
type sysfsWriter struct {
	grace bool // see Host.Grace
	err   error
}

// writeSysfs writes the tree of a host. index is its position in the cluster, and firstPort the number of
// ports of the hosts before it.
func writeSysfs(h Host, index, firstPort int) error {
	w := &sysfsWriter{grace: h.Grace}
	w.write("devices/system/cpu", attributes{"online": fmt.Sprint("0-", onlineCPUs-1)})
	for node := range h.numaNodes() {
		distances := slices.Repeat([]string{"21"}, h.numaNodes())
		distances[node] = "10"
		w.write(fmt.Sprint("devices/system/node/node", node), attributes{"distance": strings.Join(distances, " ")})
	}

	for i, slot := range h.GPUs {
		w.addEndpoint(slot, i, GPUAddress(i), attributes{"vendor": "0x10de", "device": "0x2330", "class": "0x030200"})
	}
	for i, p := range h.Ports {
		nic := w.addEndpoint(p.Slot, len(gpuBuses)+i, PortAddress(i), attributes{"vendor": "0x15b3", "device": "0x1021", "class": "0x020700"})
		if p.Function > 0 {
			nic = w.addVirtualFunction(nic, p)
		}
		w.addPort(nic, p, portID{host: index, index: i, number: firstPort + i})
	}

	for path, text := range h.Sysfs {
		w.writeFile(path, text)
	}
	return w.err
}

// addEndpoint adds a PCI device and the bridges above it, and returns its directory. position is unique
// among the devices of the host. For position P, these are the paths below switch S and on node N:
//
//	pci0000:eS/0000:eS:01.0/0000:fS:00.0/0000:cS:P.0/ADDRESS
//	pci0000:dN/0000:dN:P.0/ADDRESS
func (w *sysfsWriter) addEndpoint(slot Slot, position int, address string, identity attributes) string {
	bridge := attributes{"vendor": "0x1000", "device": "0xc030", "class": "0x060400"}
	lanes := cmp.Or(slot.Lanes, fullWidth)

	root := bridge
	if w.grace {
		root = attributes{"vendor": "0x10de", "device": "0x22b2", "class": "0x060400"}
		identity["iommu_group/type"] = "DMA-FQ"
	}

	var dir string
	if slot.Switch == RootPort {
		rootBus := 0xd0 + slot.NUMA
		if w.grace {
			rootBus = 0x60 + position
		}
		dir = w.addPCIDevice(hostBridge(rootBus), pciAddress(rootBus, position), slot.NUMA, lanes, root)
	} else {
		rootBus := 0xe0 + slot.Switch
		rootPort := w.addPCIDevice(hostBridge(rootBus), pciAddress(rootBus, 1), slot.NUMA, fullWidth, root)
		upstream := w.addPCIDevice(rootPort, pciAddress(0xf0+slot.Switch, 0), slot.NUMA, fullWidth, bridge)
		dir = w.addPCIDevice(upstream, pciAddress(0xc0+slot.Switch, position), slot.NUMA, lanes, bridge)
	}
	return w.addPCIDevice(dir, address, slot.NUMA, lanes, identity)
}

// addVirtualFunction adds the function of p next to the one in directory physical, and returns its directory.
func (w *sysfsWriter) addVirtualFunction(physical string, p Port) string {
	address := fmt.Sprint(strings.TrimSuffix(filepath.Base(physical), "0"), p.Function)
	identity := attributes{"vendor": "0x15b3", "device": "0x101e", "class": "0x020700"}
	dir := w.addPCIDevice(filepath.Dir(physical), address, p.NUMA, cmp.Or(p.Lanes, fullWidth), identity)
	w.link(dir+"/physfn", physical)
	return dir
}

func hostBridge(bus int) string { return fmt.Sprintf("devices/pci0000:%02x", bus) }

// addPCIDevice adds a device below parent, unless it exists, and returns its directory.
func (w *sysfsWriter) addPCIDevice(parent, address string, node, lanes int, identity attributes) string {
	const speed = "32.0 GT/s PCIe"
	dir := filepath.Join(parent, address)
	if _, err := os.Stat(filepath.Join("/sys", dir)); err == nil {
		return dir
	}

	w.write(dir, identity)
	w.write(dir, attributes{
		"numa_node":          node,
		"max_link_width":     fullWidth,
		"current_link_width": lanes,
		"max_link_speed":     speed,
		"current_link_speed": speed,
	})
	w.link("bus/pci/devices/"+address, dir)
	return dir
}

// A portID locates a port in the cluster.
type portID struct {
	host   int
	index  int // within the host
	number int // within the cluster
}

// netDevice returns the name of the network interface of a RoCE port.
func (id portID) netDevice() string { return fmt.Sprint("rail", id.index) }

// address returns the IP address of a RoCE port.
func (id portID) address(p Port) netip.Prefix {
	address := netip.AddrFrom4([4]byte{10, byte(100 + p.Network), byte(1 + id.host), byte(1 + id.index)})
	return cmp.Or(p.Address, netip.PrefixFrom(address, 16))
}

// gidIndex returns the index of the RoCE v2 GID of a port's nth IP address. Each address also has a RoCE v1
// entry, and the link-local one comes first.
func gidIndex(n int) int { return 3 + 2*n }

// addGIDs adds the IP addresses of the RoCE port in directory port. Every pod gives its interface the same name.
func (w *sysfsWriter) addGIDs(port string, p Port, id portID) {
	for n := range p.GIDsBefore + 1 + p.GIDsAfter {
		address := netip.AddrFrom4([4]byte{10, byte(100 + p.Network), byte(128 + n), byte(id.number)})
		if n == p.GIDsBefore {
			address = id.address(p).Addr()
		}

		for index, kind := range map[int]string{gidIndex(n) - 1: "IB/RoCE v1", gidIndex(n): "RoCE v2"} {
			w.write(port, attributes{
				fmt.Sprint("gids/", index):            netip.AddrFrom16(address.As16()),
				fmt.Sprint("gid_attrs/types/", index): kind,
				fmt.Sprint("gid_attrs/ndevs/", index): id.netDevice(),
			})
		}
	}
}

// addPort adds the RDMA device of the NIC in directory nic.
func (w *sysfsWriter) addPort(nic string, p Port, id portID) {
	name := p.deviceName(id.index)
	device := filepath.Join(nic, "infiniband", name)
	w.write(device, attributes{"fw_ver": "28.39.1002", "node_type": "1: CA"})
	w.link(device+"/device", nic)
	w.link("class/infiniband/"+name, device)

	blocked := 0
	if p.Blocked {
		blocked = 1
	}
	noMessages := 0
	if p.NoMessages {
		noMessages = 1
	}
	// Only libibverbs/device.c reads this directory.
	w.write(device+"/emulator", attributes{
		"number":      id.number,
		"host":        id.host,
		"network":     p.Network,
		"own_gid":     gidIndex(p.GIDsBefore),
		"blocked":     blocked,
		"no_messages": noMessages,
	})
	for gpu, fault := range p.GPUDirectWith {
		w.write(device+"/emulator/gpudirect", attributes{fmt.Sprint(gpu): int(cmp.Or(fault, p.GPUDirect))})
	}

	port := device + "/ports/1"
	w.write(port, attributes{
		"state":      "4: ACTIVE",
		"phys_state": "5: LinkUp",
		"rate":       fmt.Sprint(p.Rate, " Gb/sec (4X)"),
		"pkeys/0":    "0xffff",
		"gids/0":     fmt.Sprintf("fe80::1:%x", id.number),

		"counters/link_downed":     0,
		"counters/port_rcv_errors": 0,
		"counters/symbol_error":    0,
	})
	if p.RoCE {
		w.write(port, attributes{"link_layer": "Ethernet", "lid": "0x0", "sm_lid": "0x0"})
		w.addGIDs(port, p, id)
	} else {
		// The subnet managers have the lowest LIDs.
		w.write(port, attributes{
			"link_layer": "InfiniBand",
			"lid":        fmt.Sprintf("%#x", 0x100+id.number),
			"sm_lid":     fmt.Sprintf("%#x", 1+p.Network),
		})
	}
	if p.Down {
		w.write(port, attributes{"state": "1: DOWN", "phys_state": "2: Polling", "sm_lid": "0x0"})
	}
}

func (w *sysfsWriter) write(dir string, files attributes) {
	for name, value := range files {
		w.writeFile(filepath.Join(dir, name), fmt.Sprintln(value))
	}
}

func (w *sysfsWriter) writeFile(path, text string) {
	w.create(path, func(absolute string) error { return os.WriteFile(absolute, []byte(text), 0o644) })
}

// link creates a relative link, as the kernel does.
func (w *sysfsWriter) link(path, target string) {
	w.create(path, func(absolute string) error {
		relative, err := filepath.Rel(filepath.Dir(path), target)
		if err != nil {
			return err
		}
		return os.Symlink(relative, absolute)
	})
}

// create creates the directory of path, and passes the absolute path to createFile.
func (w *sysfsWriter) create(path string, createFile func(absolute string) error) {
	absolute := filepath.Join("/sys", path)
	if w.err == nil {
		w.err = os.MkdirAll(filepath.Dir(absolute), 0o755)
	}
	if w.err == nil {
		w.err = createFile(absolute)
	}
}
