package topo

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
)

// onSwitch returns the location of a device below PCI switch i. Switches 0 and 1 are on NUMA node 0, and
// 2 and 3 on node 1.
func onSwitch(i int) PCIDevice {
	return PCIDevice{Path: []string{fmt.Sprint("bridge", i), fmt.Sprint("switch", i)}, NUMA: i / 2}
}

// onSocket returns the location of a device on a root port of a NUMA node.
func onSocket(node int) PCIDevice {
	return PCIDevice{Path: []string{fmt.Sprint("root", node)}, NUMA: node}
}

// A testHost builds a Topology.
type testHost struct{ Topology }

// newTestHost returns a host with four GPUs and their ports mlx5_0 to mlx5_3, on the network "compute".
// If flat is set, it has no PCI switches.
func newTestHost(flat bool) *testHost {
	h := &testHost{}
	for i := range 4 {
		location := onSwitch(i)
		if flat {
			location = onSocket(i / 2)
		}
		h.addPort("compute", location)

		location.Address = fmt.Sprint("gpu", i)
		h.GPUs = append(h.GPUs, location)
	}
	return h
}

// addPort adds an InfiniBand port of 400 Gbit/s. The result is valid until the next call.
func (h *testHost) addPort(network string, location PCIDevice) *Port {
	name := fmt.Sprint("mlx5_", len(h.Ports))
	location.Address = name
	h.Ports = append(h.Ports, Port{Device: name, Number: 1, PCI: location, State: stateActive, Rate: 400, Network: network})
	return &h.Ports[len(h.Ports)-1]
}

func (h *testHost) useSubnetPerRail() {
	for i := range 4 {
		h.Ports[i].Network = fmt.Sprint("rail", i)
	}
}

// takeDown takes port i down. Unless keepsNetwork is set, the port forgets its network and rate.
func (h *testHost) takeDown(i int, keepsNetwork bool) {
	p := &h.Ports[i]
	p.State = "DOWN"
	p.Unusable = "port state is DOWN"
	if !keepsNetwork {
		p.Network = ""
		p.Rate = 10
	}
}

// No port of another network ever replaces a port of the compute fabric.
func TestPortDownStaysOnComputeFabric(t *testing.T) {
	addStorage := func(h *testHost, network string, locations ...PCIDevice) {
		for _, location := range locations {
			h.addPort(network, location)
		}
	}
	cases := map[string]struct {
		flat  bool
		build func(h *testHost)
	}{
		"storage on root ports":  {build: func(h *testHost) { addStorage(h, "a", onSocket(0), onSocket(1)) }},
		"storage on same subnet": {build: func(h *testHost) { addStorage(h, "compute", onSocket(0), onSocket(1)) }},
		"storage on switches":    {build: func(h *testHost) { addStorage(h, "a", onSwitch(1), onSwitch(3)) }},
		"flat":                   {flat: true, build: func(h *testHost) { addStorage(h, "a", onSocket(0), onSocket(1)) }},
		"as many Ethernet ports": {build: func(h *testHost) {
			for i := range 4 {
				h.addPort("a", onSocket(i/2)).Ethernet = true
			}
		}},
		"subnet per rail": {build: func(h *testHost) {
			h.useSubnetPerRail()
			addStorage(h, "a", onSocket(0))
			addStorage(h, "b", onSocket(1))
		}},
		"subnet per rail, flat": {flat: true, build: func(h *testHost) {
			h.useSubnetPerRail()
			addStorage(h, "a", onSocket(0), onSocket(1))
		}},
		"SR-IOV": {build: func(h *testHost) {
			for i := range 4 {
				h.addPort("compute", onSwitch(i)).PhysicalFunction = h.Ports[i].PCI.Address
			}
		}},
	}

	for name, c := range cases {
		for _, keepsNetwork := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/keepsNetwork=%v", name, keepsNetwork), func(t *testing.T) {
				h := newTestHost(c.flat)
				c.build(h)
				assert.Equal(t, "0123", assigned(t, &h.Topology, unbound(4)), "healthy")

				h.takeDown(1, keepsNetwork)
				assert.Equal(t, "0023", assigned(t, &h.Topology, unbound(4)), "port 1 is down")
				rails, err := h.Rails()
				require.NoError(t, err)
				assert.Equal(t, "mlx5_0:1, mlx5_2:1, mlx5_3:1", FormatPorts(rails))
			})
		}
	}
}

// A port that is down keeps its place among the rails, unlike one that was never cabled.
func TestFailedPortKeepsItsIndex(t *testing.T) {
	for _, keepsNetwork := range []bool{true, false} {
		h := newTestHost(false)
		h.addPort("", onSwitch(0))
		h.takeDown(4, false)
		h.takeDown(1, keepsNetwork)

		ports, err := h.ComputePorts()
		require.NoError(t, err)
		assert.Equal(t, "mlx5_0:1, mlx5_1:1 (port state is DOWN), mlx5_2:1, mlx5_3:1", FormatPorts(ports))
	}
}

func TestUnusualComputeFabrics(t *testing.T) {
	h := newTestHost(false)
	h.Ports[1].Network = "plane"
	h.Ports[3].Network = "plane"
	h.takeDown(1, true)
	assert.Equal(t, "0023", assigned(t, &h.Topology, unbound(4)), "two planes")

	h = newTestHost(false)
	h.Ports[2].PCI = onSocket(1)
	h.Ports[3].PCI = onSocket(1)
	h.addPort("a", onSocket(1))
	assert.Equal(t, "0123", assigned(t, &h.Topology, unbound(4)), "only one socket has NICs on switches")

	h = newTestHost(false)
	for i := range h.Ports {
		h.Ports[i].PhysicalFunction = fmt.Sprint("hidden", i/2)
	}
	assert.Equal(t, "0022", assigned(t, &h.Topology, unbound(4)), "a container with two functions of each of two ports")

	h = newTestHost(false)
	h.addPort("a", onSocket(0))
	for i := range 4 {
		h.Ports[i].Unusable = "permission denied"
	}
	assert.Equal(t, "4", assigned(t, &h.Topology, unbound(1)), "a container that has only a distant port")

	for i := range 4 {
		h.takeDown(i, true)
	}
	_, err := h.Rails()
	assert.ErrorContains(t, err, "no usable RDMA port in the compute fabric")
}

func TestUnreachablePorts(t *testing.T) {
	h := newTestHost(false)
	ranks := unbound(4)
	ranks[0] = extension.Affinity{Unreachable: []string{"mlx5_3:1"}}
	assert.Equal(t, "0122", assigned(t, &h.Topology, ranks))

	ranks[1] = extension.Affinity{Unreachable: []string{"mlx5_0:1", "mlx5_1:1", "mlx5_2:1"}}
	assert.Equal(t, "0123", assigned(t, &h.Topology, ranks), "no port would remain")
}

func TestDiscoverFunctionsAndFormerNetworks(t *testing.T) {
	const bridge = "devices/pci0000:00/0000:00:01.0/"
	s := newFakeSysfs()
	for i := range 3 {
		device, dir := fmt.Sprint("mlx5_", i), fmt.Sprint(bridge, "0000:01:00.", i)
		s.addInfiniBand(device, "400")
		s.add(dir, map[string]string{"numa_node": "0"})
		s.links["class/infiniband/"+device+"/device"] = dir
	}
	s.links[bridge+"0000:01:00.2/physfn"] = bridge + "0000:01:00.0"
	s.addPort("mlx5_0", map[string]string{"state": "1: DOWN"})
	s.addPort("mlx5_1", map[string]string{"state": "1: DOWN", "sm_lid": "0x0"})

	topology, err := discover(s.create(t), Settings{}, probeSucceeds)
	require.NoError(t, err)
	assert.Equal(t, "fe80::/64 sm 0x1", topology.Ports[0].Network)
	assert.Empty(t, topology.Ports[1].Network)
	assert.Empty(t, topology.Ports[1].PhysicalFunction)
	assert.Equal(t, "0000:01:00.0", topology.Ports[2].PhysicalFunction)

	_, err = topology.Rails()
	assert.ErrorContains(t, err, "no usable RDMA port", "the virtual function has no link either")
}

// Grace has no PCI switches, but each GPU still has a NIC of its own.
func TestFailedPortOnGrace(t *testing.T) {
	h := newTestHost(true)
	for i := range h.GPUs {
		h.GPUs[i].OnGrace = true
	}
	h.takeDown(1, false)
	assert.Equal(t, "mlx5_1:1 (port state is DOWN)", FormatPorts(h.FailedPorts()))
}

func TestPositionsInPartOfHost(t *testing.T) {
	h := newTestHost(false)
	h.Ports = nil
	for _, gpu := range []int{3, 1, 3, 1} {
		h.addPort("compute", onSwitch(gpu))
	}
	rails, err := h.Rails()
	require.NoError(t, err)

	var positions []int
	for _, p := range rails {
		positions = append(positions, p.Position)
	}
	assert.Equal(t, []int{2, 3, 6, 7}, positions)
}
