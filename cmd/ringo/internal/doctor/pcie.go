package doctor

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/pcie"
	"github.com/ringo-ccl/ringo/internal/net/topo"
)

const reseat = "reseat the card and its riser, and check the slot's BIOS settings; lspci -vv shows the link as LnkSta"

// checkLinks checks the PCIe links between the CPU and each rail and visible GPU.
func (r *Report) checkLinks(k *Rank) {
	for _, p := range k.rails() {
		device := k.PCIe[p.PCI.Address]
		for i, link := range device.Links {
			name := linkName("NIC "+p.Device, i, link)
			r.checkWidth(k, name, device, link)
			r.checkRate(k, name, link, p)
		}
	}

	// An idle GPU lowers the speed of its link, so only the width is checked.
	for _, gpu := range k.GPUs {
		device := k.PCIe[gpu.PCI]
		if k.Topology.OnGrace(gpu.PCI) {
			continue // the link carries no data
		}
		for i, link := range device.Links {
			if name := linkName("GPU", i, link); i == 0 && isSavingPower(link) {
				r.noteIdleWidth(k, name, link)
			} else {
				r.checkWidth(k, name, device, link)
			}
		}
	}
}

// isSavingPower reports whether the link of a GPU is slower than it could be. nvidia-smi(1) says that a GPU may also
// reduce the width while it is not in use.
func isSavingPower(link pcie.Link) bool { return link.Speed < link.PossibleSpeed() }

// noteIdleWidth reports a narrow link of an idle GPU, which is no evidence of a fault.
func (r *Report) noteIdleWidth(k *Rank, name string, link pcie.Link) {
	if isNarrow(link) {
		text := fmt.Sprintf("%s has width x%d instead of x%d, perhaps because the GPU is idle", name, link.Width, link.PossibleWidth())
		r.add(pcieIdle, text, "check the width with nvidia-smi -q while the GPU is busy", k.Rank)
	}
}

func isNarrow(link pcie.Link) bool { return link.Width > 0 && link.Width < link.PossibleWidth() }

// linkName describes link i of a device. A switch has the same name for all devices below it, so that
// they share one finding.
func linkName(device string, i int, link pcie.Link) string {
	if i > 0 {
		return "the upstream link of PCIe switch " + link.Address
	}
	return "the PCIe link of " + device + " at " + link.Address
}

// checkWidth reports a link of device that has fewer lanes than it could have.
func (r *Report) checkWidth(k *Rank, name string, device pcie.Device, link pcie.Link) {
	if !isNarrow(link) {
		return
	}

	text := fmt.Sprintf("%s has width x%d instead of x%d", name, link.Width, link.PossibleWidth())
	if len(device.Bridges) == 0 {
		// A hypervisor hides the slot of a device that it passes through. It may have no more lanes.
		r.add(pcieSlot, text+", and its slot is not visible",
			"none is needed if the slot has no more lanes; in a virtual machine, check the link on its host", k.Rank)
		return
	}
	r.add(pcieWidth, text, reseat, k.Rank)
}

// checkRate explains a link that has its full width but is slower than the port p below it.
func (r *Report) checkRate(k *Rank, name string, link pcie.Link, p topo.Port) {
	limitsPort := link.Rate() > 0 && link.Rate() < p.Rate
	if !limitsPort || link.Width < link.PossibleWidth() {
		return
	}

	if link.Speed < link.PossibleSpeed() {
		r.add(pcieSpeed, fmt.Sprintf("%s runs at %g GT/s instead of %g GT/s", name, link.Speed, link.PossibleSpeed()), reseat, k.Rank)
		return
	}
	r.add(pcieSlot, fmt.Sprintf("%s (x%d at %g GT/s) is slower than the port's %g Gbit/s", name, link.Width, link.Speed, p.Rate),
		"none is needed if the host is built this way; otherwise move the NIC to a faster slot", k.Rank)
}

// checkIsolation finds ACS and IOMMU settings that send transfers within a PCI switch through the CPU, which
// makes them slow or makes them fail. Between other devices, and on root ports, the settings do no harm.
func (r *Report) checkIsolation(k *Rank) {
	gpu := k.PCIe[k.GPU]
	for _, address := range k.dmaPeers() {
		peer := k.PCIe[address]
		bridges := pcie.Between(gpu, peer)
		if len(bridges) == 0 {
			continue
		}

		if slices.ContainsFunc(bridges, func(b pcie.Bridge) bool { return b.Redirects }) {
			r.add(acs, "PCIe ACS redirects transfers between the GPU and another device on its switch through the CPU",
				"disable ACS in the BIOS, or run setpci -s BRIDGE ECAP_ACS+6.w=0 for each bridge with acs_redirects in the JSON file", k.Rank)
		}
		if (gpu.Translated || peer.Translated) && !k.Topology.OnGrace(k.GPU) { // a Grace CPU needs its IOMMU
			r.add(iommu, "the IOMMU translates transfers between the GPU and another device on its switch",
				"boot with iommu=pt, or disable the IOMMU (VT-d or AMD-Vi) in the BIOS", k.Rank)
		}
	}
}

// dmaPeers returns the addresses of the devices that may access the memory of the rank's GPU through PCIe.
func (k *Rank) dmaPeers() []string {
	var peers []string
	if !k.disablesGPUDirect() {
		for _, p := range k.rails() {
			peers = append(peers, p.PCI.Address)
		}
	}

	if !k.disablesPeerAccess() {
		for _, gpu := range k.GPUs {
			if k.canAccess(gpu.PCI) && k.lacksNVLinkTo(gpu.PCI) {
				peers = append(peers, gpu.PCI)
			}
		}
	}
	return peers
}

// disablesGPUDirect reports whether the rank's environment turns GPUDirect RDMA off.
func (k *Rank) disablesGPUDirect() bool {
	var level topo.Distance
	err := level.UnmarshalText([]byte(k.getenv("RINGO_NET_GDR_LEVEL")))
	return err == nil && level == topo.DistanceLOC
}

// disablesPeerAccess reports whether the rank's environment turns peer access off.
func (k *Rank) disablesPeerAccess() bool {
	disabled, err := strconv.ParseBool(k.getenv("RINGO_P2P_DISABLE"))
	return err == nil && disabled
}
