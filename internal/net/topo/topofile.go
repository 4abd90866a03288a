package topo

import (
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/transport"
)

// defaultTopologyFile is where NCCL looks for the topology of a virtual machine.
const defaultTopologyFile = "/var/run/nvidia-topologyd/virtualTopology.xml"

// applyConfiguredFile applies the topology file that the user has named for Ringo. If name is empty, it
// applies the file that NCCL would read. That one is not Ringo's setting, and a container often inherits the
// variable without the file, so a problem with it only sets t.FileWarning.
func (t *Topology) applyConfiguredFile(name string) error {
	if name != "" {
		if err := t.applyFile(name); err != nil {
			return fmt.Errorf("%w: %w; check RINGO_TOPO_FILE and Config.TopologyFile", transport.ErrInvalid, err)
		}
		return nil
	}

	ofNCCL := env.Get("NCCL_TOPO_FILE")
	err := t.applyFile(cmp.Or(ofNCCL, defaultTopologyFile))
	unavailable := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
	if ofNCCL != "" || !unavailable { // most hosts lack the default file
		t.FileWarning = err
	}
	return nil
}

// applyFile replaces the location of each device that an NCCL topology file lists.
func (t *Topology) applyFile(file string) error {
	listed, err := readTopologyFile(file)
	if err != nil {
		return fmt.Errorf("topology file %s: %w", file, err)
	}

	for i := range t.Ports {
		t.Ports[i].PCI.relocate(listed)
	}
	for i := range t.GPUs {
		t.GPUs[i].relocate(listed)
	}
	t.File = file
	return nil
}

// relocate gives d the location that is listed for its address, if any.
func (d *PCIDevice) relocate(listed map[string]PCIDevice) {
	entry, ok := listed[d.Address]
	if !ok {
		// Files list a dual-port NIC once, as function 0 of its slot.
		slot, _, _ := strings.Cut(d.Address, ".")
		entry, ok = listed[slot+".0"]
	}

	if ok {
		d.Path = entry.Path
		d.NUMA = entry.NUMA
	}
}

func readTopologyFile(file string) (map[string]PCIDevice, error) {
	data, err := input.Description.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return parseTopologyFile(data)
}

// A systemElement is the root of an NCCL topology file:
//
//	<system>
//	  <cpu numaid="0">
//	    <pci busid="ffff:ff:01.0">
//	      <pci busid="0001:00:00.0"/>
//	      ...
type systemElement struct {
	XMLName xml.Name     `xml:"system"`
	CPUs    []cpuElement `xml:"cpu"`
}

// A cpuElement is a NUMA node.
type cpuElement struct {
	NUMA     int          `xml:"numaid,attr"`
	Children []pciElement `xml:"pci"`
}

// A pciElement is a device or, if it has children, a switch.
type pciElement struct {
	Address  string       `xml:"busid,attr"`
	Children []pciElement `xml:"pci"`
}

// parseTopologyFile returns the devices of an NCCL topology file by address.
func parseTopologyFile(data []byte) (map[string]PCIDevice, error) {
	var system systemElement
	if err := xml.Unmarshal(data, &system); err != nil {
		return nil, err
	}

	devices := map[string]PCIDevice{}
	for _, cpu := range system.CPUs {
		hostBridge := fmt.Sprint("cpu", cpu.NUMA) // the file names none, so assume one per node
		addDevices(devices, cpu.Children, []string{hostBridge}, cpu.NUMA)
	}
	return devices, nil
}

// addDevices adds elements, which are located at path, and their descendants to devices.
func addDevices(devices map[string]PCIDevice, elements []pciElement, path []string, numa int) {
	for _, e := range elements {
		address := strings.ToLower(e.Address)
		if address != "" {
			devices[address] = PCIDevice{Address: address, Path: path, NUMA: numa}
		}

		childPath := append(slices.Clone(path), address)
		addDevices(devices, e.Children, childPath, numa)
	}
}
