package topo

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A fakeSysfs describes a sysfs tree. All paths are relative to its root.
type fakeSysfs struct {
	files map[string]string // contents by path
	links map[string]string // targets by path
}

func newFakeSysfs() *fakeSysfs {
	return &fakeSysfs{files: map[string]string{}, links: map[string]string{}}
}

// add adds files to a directory.
func (s *fakeSysfs) add(dir string, files map[string]string) {
	for name, content := range files {
		s.files[filepath.Join(dir, name)] = content
	}
}

// addPort adds attributes to port 1 of an RDMA device.
func (s *fakeSysfs) addPort(device string, attributes map[string]string) {
	s.add("class/infiniband/"+device+"/ports/1", attributes)
}

// A gidEntry is an entry of a GID table.
type gidEntry struct{ gid, kind string }

const (
	linkLocalGID = "fe80:0000:0000:0000:0000:00ff:fe00:0001"
	ipv4GID      = "0000:0000:0000:0000:0000:ffff:0a09:0001" // 10.9.0.1
	ipv6GID      = "2001:0db8:0000:0000:0000:0000:0000:0001"
)

// addRoCE adds an Ethernet port of unknown rate.
func (s *fakeSysfs) addRoCE(device, state string, table ...gidEntry) {
	s.addPort(device, map[string]string{"link_layer": "Ethernet", "state": state})
	for i, entry := range table {
		s.addPort(device, map[string]string{
			fmt.Sprint("gids/", i):            entry.gid,
			fmt.Sprint("gid_attrs/types/", i): entry.kind,
			fmt.Sprint("gid_attrs/ndevs/", i): "eth0",
		})
	}
}

// addInfiniBand adds an active InfiniBand port with one GID and two partition keys.
func (s *fakeSysfs) addInfiniBand(device, rate string) {
	s.addPort(device, map[string]string{
		"link_layer": "InfiniBand",
		"state":      "4: ACTIVE",
		"rate":       rate + " Gb/sec (4X)",
		"gids/0":     linkLocalGID,
		"sm_lid":     "0x1",
		"pkeys/0":    "0xffff",
		"pkeys/1":    "0x8001",
		"pkeys/2":    "0x0000", // an empty entry
	})
}

// create writes the tree to a temporary directory and returns its root.
func (s *fakeSysfs) create(t *testing.T) string {
	root := t.TempDir()
	for name, content := range s.files {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(content+"\n"), 0o644))
	}

	for name, target := range s.links {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.Symlink(filepath.Join(root, target), path))
	}
	return root
}

// probeSucceeds is a probe for a host on which every device can be opened.
func probeSucceeds(*Port) error { return nil }

// mixedHost returns the sysfs root and the probe of a host with seven ports. Only mlx5_1 (RoCE), mlx5_3
// and mlx5_11 (InfiniBand) are usable.
func mixedHost(t *testing.T) (root string, probe func(*Port) error) {
	s := newFakeSysfs()
	s.addPort("efa_0", map[string]string{"link_layer": "Unknown", "state": "4: ACTIVE"})
	s.addRoCE("mlx5_0", "1: DOWN", gidEntry{ipv4GID, "RoCE v2"})
	s.addRoCE("mlx5_1", "4: ACTIVE",
		gidEntry{linkLocalGID, "RoCE v2"},
		gidEntry{ipv4GID, "IB/RoCE v1"},
		gidEntry{ipv6GID, "RoCE v2"},
		gidEntry{ipv4GID, "RoCE v2"}, // the best entry
	)
	s.addRoCE("mlx5_10", "4: ACTIVE", gidEntry{linkLocalGID, "RoCE v2"})
	s.addInfiniBand("mlx5_2", "400")
	s.addInfiniBand("mlx5_3", "400")
	s.addInfiniBand("mlx5_11", "400")

	probe = func(p *Port) error {
		if p.Device == "mlx5_2" {
			return os.ErrPermission
		}
		return nil
	}
	return s.create(t), probe
}

func TestDiscoverPorts(t *testing.T) {
	root, probe := mixedHost(t)
	topology, err := discover(root, Settings{}, probe)
	require.NoError(t, err)
	require.Len(t, topology.Ports, 7)

	// The ports are in natural order: efa_0, mlx5_0, mlx5_1, mlx5_2, mlx5_3, mlx5_10, mlx5_11.
	roce := topology.Ports[2]
	assert.Equal(t, "mlx5_1:1", roce.String())
	assert.Equal(t, 3, roce.GIDIndex)
	assert.Equal(t, "10.9.0.1", roce.GID.String())
	assert.Equal(t, "eth0", roce.NetDevice)
	assert.Equal(t, -1, roce.PCI.NUMA)

	infiniBand := topology.Ports[4]
	assert.Equal(t, "fe80::/64 sm 0x1", infiniBand.Network)

	// The topology survives being saved as JSON.
	data, err := json.Marshal(topology)
	require.NoError(t, err)
	var loaded Topology
	require.NoError(t, json.Unmarshal(data, &loaded))
	assert.Equal(t, topology, &loaded)
}

func TestVariablesSelectRails(t *testing.T) {
	root, probe := mixedHost(t)
	discoverRails := func(cfg Settings) ([]Port, error) {
		topology, err := discover(root, cfg, probe)
		if err != nil {
			return nil, err
		}
		return topology.Rails()
	}

	tests := []struct{ variable, value, wantRails, wantErr string }{
		{variable: "RINGO_IB_HCA", value: "", wantRails: "mlx5_3:1, mlx5_11:1"}, // the compute fabric
		{variable: "RINGO_IB_HCA", value: "=mlx5_3, mlx5_1:1", wantRails: "mlx5_1:1, mlx5_3:1"},
		{variable: "RINGO_IB_HCA", value: "^mlx5_3,mlx5_99", wantRails: "mlx5_11:1"},
		{variable: "RINGO_IB_HCA", value: "^=mlx5_3,mlx5_11", wantRails: "mlx5_1:1"},
		{variable: "RINGO_IB_HCA", value: "mlx5_0", wantErr: "mlx5_0:1 (port state is DOWN)"},
		{variable: "RINGO_IB_HCA", value: "mlx5_2", wantErr: "mlx5_2:1 (permission denied)"},
		{variable: "RINGO_IB_HCA", value: "mlx5_10", wantErr: "IP address"},
		{variable: "RINGO_IB_HCA", value: "efa_0", wantErr: "EFA is not supported"},
		{variable: "RINGO_IB_HCA", value: "mlx5", wantErr: "RDMA device mlx5 not found; available: efa_0:1"},

		{variable: "RINGO_IB_GID_INDEX", value: "2", wantRails: "mlx5_1:1"}, // no other port has this entry
		{variable: "RINGO_IB_GID_INDEX", value: "9", wantErr: "no GID at index 9"},
		{variable: "RINGO_IB_PKEY", value: "1", wantRails: "mlx5_3:1, mlx5_11:1"},
		{variable: "RINGO_IB_PKEY", value: "2", wantErr: "no partition key at index 2"},

		{variable: "RINGO_TOPO_FILE", value: "missing.xml", wantErr: "topology file missing.xml"},
		{variable: "RINGO_TOPO_FILE", value: os.DevNull, wantErr: "EOF"},
	}
	for _, test := range tests {
		t.Run(test.variable+"="+test.value, func(t *testing.T) {
			t.Setenv(test.variable, test.value)
			cfg, err := Settings{}.Complete()
			require.NoError(t, err)

			rails, err := discoverRails(cfg)
			assert.Equal(t, test.wantRails, FormatPorts(rails))
			if test.wantErr != "" {
				assert.ErrorContains(t, err, test.wantErr)
			}
		})
	}
}

func TestTopologyFileOfNCCL(t *testing.T) {
	root, probe := mixedHost(t)
	discoverWith := func(file string) *Topology {
		t.Setenv("NCCL_TOPO_FILE", file)
		cfg, err := Settings{}.Complete()
		require.NoError(t, err)

		topology, err := discover(root, cfg, probe)
		require.NoError(t, err, file)
		return topology
	}

	for _, unusable := range []string{"missing.xml", os.DevNull, t.TempDir()} {
		assert.ErrorContains(t, discoverWith(unusable).FileWarning, unusable)
	}

	topology := discoverWith("testdata/flat-vm.xml")
	assert.NoError(t, topology.FileWarning)
	assert.Equal(t, "testdata/flat-vm.xml", topology.File)
}

func TestPartition(t *testing.T) {
	for _, test := range []struct {
		keys, variable string
		want           uint16
	}{
		{keys: "0xffff 0x8012 0x0000", want: 0},
		{keys: "0x7fff 0x8012 0x8013", want: 1},
		{keys: "0x7fff 0x0012 0x8000 0x0000 0x8013", want: 4},
		{keys: "0x0000 0x8012 0x0000", want: 1},
		{keys: "0x7fff 0x0012 0x0000", want: 0}, // the peers may be full members
		{keys: "0x7fff 0x8012 0x0000", variable: "0", want: 0},
		{keys: "0x7fff 0x8012 0x8013", variable: "2", want: 2},
	} {
		s := newFakeSysfs()
		s.addInfiniBand("mlx5_0", "400")
		for i, key := range strings.Fields(test.keys) {
			s.addPort("mlx5_0", map[string]string{fmt.Sprint("pkeys/", i): key})
		}
		t.Setenv("RINGO_IB_PKEY", test.variable)
		cfg, err := Settings{}.Complete()
		require.NoError(t, err)

		topology, err := discover(s.create(t), cfg, probeSucceeds)
		require.NoError(t, err)
		assert.Empty(t, topology.Ports[0].Unusable, "%+v", test)
		assert.Equal(t, test.want, topology.Ports[0].PKeyIndex, "%+v", test)
	}
}

// gpuAddress is the PCI address of the GPU in hostWithAllDistances.
const gpuAddress = "0000:03:00.0"

// hostWithAllDistances returns the sysfs root of a host with two NUMA nodes, one GPU and six NICs. Each
// NIC is named after its distance from the GPU.
func hostWithAllDistances(t *testing.T) string {
	s := newFakeSysfs()
	s.add("devices/system/node/node0", map[string]string{"distance": "10 21", "cpu0/x": ""})
	s.add("devices/system/node/node1", map[string]string{"distance": "21 10", "cpu1/x": ""})

	const gpuSwitch = "devices/pci0000:00/0000:00:01.0/0000:01:00.0/"
	const gpu = gpuSwitch + "0000:02:00.0/" + gpuAddress
	s.add(gpu, map[string]string{"vendor": "0x10de", "class": "0x030200", "numa_node": "0"})
	s.links["bus/pci/devices/"+gpuAddress] = gpu

	// An NVSwitch has the same vendor, but is not a GPU.
	const nvswitch = "devices/pci0000:00/0000:00:09.0"
	s.add(nvswitch, map[string]string{"vendor": "0x10de", "class": "0x068000"})
	s.links["bus/pci/devices/0000:00:09.0"] = nvswitch

	nics := []struct{ name, numaNode, dir string }{
		{"PIX", "0", gpuSwitch + "0000:02:08.0/0000:04:00.0"},
		{"PXB", "0", gpuSwitch + "0000:02:10.0/0000:05:00.0/0000:06:00.0/0000:07:00.0"},
		{"PHB", "0", "devices/pci0000:00/0000:00:02.0/0000:08:00.0"},
		{"NODE", "0", "devices/LNXSYSTM:00/VMBUS:00/pci0101:00/0101:00:00.0"},
		{"SYS", "1", "devices/pci0000:80/0000:80:01.0/0000:81:00.0"},
		{"unknown", "0", "devices/virtual/net/dummy0"},
	}
	for _, nic := range nics {
		s.addInfiniBand(nic.name, "100")
		s.add(nic.dir, map[string]string{"numa_node": nic.numaNode})
		s.links["class/infiniband/"+nic.name+"/device"] = nic.dir
	}
	return s.create(t)
}

func TestDiscoverLocations(t *testing.T) {
	root := hostWithAllDistances(t)
	topology, err := discover(root, Settings{}, probeSucceeds)
	require.NoError(t, err)

	require.Len(t, topology.GPUs, 1)
	assert.Equal(t, [][]int{{10, 21}, {21, 10}}, topology.NUMADistances)
	assert.Equal(t, []int{1}, numaNodes(root, func(cpu int) bool { return cpu == 1 }))
	for _, p := range topology.Ports {
		assert.Equal(t, p.Device, topology.Distance(gpuAddress, p).String())
	}

	// Only LOC rules out a NIC whose distance is unknown.
	allowedByLevel := map[string]string{
		"LOC": "",
		"pix": "PIX unknown",
		"":    "PIX PXB unknown",
		"PHB": "NODE PHB PIX PXB unknown",
		"SYS": "NODE PHB PIX PXB SYS unknown",
	}
	for level, want := range allowedByLevel {
		t.Setenv("RINGO_NET_GDR_LEVEL", level)
		cfg, err := Settings{}.Complete()
		require.NoError(t, err)

		var allowed []string
		for _, p := range topology.Ports {
			if topology.CheckGPUDirect(gpuAddress, p, cfg.GPUDirectLevel) == nil {
				allowed = append(allowed, p.Device)
			}
		}
		assert.Equal(t, want, strings.Join(allowed, " "), "level %q", level)
	}
}

func TestNoDevices(t *testing.T) {
	topology, err := discover(t.TempDir(), Settings{}, probeSucceeds)
	require.NoError(t, err)

	_, err = topology.Assign(nil)
	assert.ErrorIs(t, err, ErrNoDevice)
}

func TestGIDPreference(t *testing.T) {
	worstToBest := []string{"fe80::1", "169.254.0.1", "fd00::1", "10.0.0.1"}
	for wantScore, gid := range worstToBest {
		assert.Equal(t, wantScore, scoreGID(netip.MustParseAddr(gid), "RoCE v2"), gid)
	}
}

// The loopback address stands for that of a pod, because every network namespace has it.
func TestForeignGIDs(t *testing.T) {
	foreign := gidEntry{"::ffff:203.0.113.1", "RoCE v2"}
	s := newFakeSysfs()
	s.addRoCE("mlx5_0", "4: ACTIVE", foreign)
	s.addRoCE("mlx5_1", "4: ACTIVE", foreign, gidEntry{"::ffff:127.0.0.1", "RoCE v2"}, foreign)
	root := s.create(t)

	networkByDevices := map[string]string{"": "127.0.0.0/8", "^mlx5_1": "203.0.113.1/32", "mlx5_0": "203.0.113.1/32"}
	for devices, want := range networkByDevices {
		topology, err := discover(root, Settings{Devices: strings.Fields(devices)}, probeSucceeds)
		require.NoError(t, err)

		rails, err := topology.Rails()
		require.NoError(t, err)
		require.Len(t, rails, 1, "devices %q", devices)
		assert.Equal(t, want, rails[0].Network, "devices %q", devices)
	}
}
