package doctor

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/gpustate"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/report/plural"
)

func (r *Report) checkGPU(k *Rank) {
	if k.NoGPU != "" && len(k.Topology.GPUs) > 0 {
		r.add(gpuHidden, "the host has NVIDIA GPUs, but this process cannot use them: "+k.NoGPU,
			"install the driver, and request GPUs from the scheduler or container runtime", k.Rank)
	}

	usesC2C := k.Topology.OnGrace(k.GPU) && !k.logged(cause.GPUDirectDistance)
	if k.hasDistantNIC() && !usesC2C {
		d := k.nicDistance()
		text := fmt.Sprintf("the GPU and its NIC share no PCI switch (distance %v)", d)
		fix := "none is needed if the host is built this way; in a virtual machine, set RINGO_TOPO_FILE"
		if k.logged(cause.GPUDirectDistance) {
			text += ", so GPU data passes through host memory"
			fix += fmt.Sprintf("; to try GPUDirect RDMA anyway, set RINGO_NET_GDR_LEVEL=%v", d)
		}
		r.add(cause.GPUDirectDistance, text, fix, k.Rank)
	}

	if !r.Full && k.GPU != "" && k.Transport == "shm" && len(k.rails()) > 0 {
		r.add(gpuDirectUntested, "GPUDirect RDMA was not tested because all ranks share memory",
			"run on two hosts, or with --full", k.Rank)
	}
}

// nicDistance returns the distance between the rank's GPU and its RDMA port.
func (k *Rank) nicDistance() topo.Distance { return k.Topology.Distance(k.GPU, k.port()) }

// hasDistantNIC reports whether the rank's GPU and its RDMA port are known to share no PCI switch.
func (k *Rank) hasDistantNIC() bool { return k.nicDistance() > topo.DistancePXB }

// gpuIndex returns the index in k.GPUs of the GPU with the given PCI address, or -1 if it is not visible.
func (k *Rank) gpuIndex(address string) int {
	return slices.IndexFunc(k.GPUs, func(g cuda.GPU) bool { return g.PCI == address })
}

// canAccess reports whether the driver offers peer access from the rank's GPU to the one at address.
func (k *Rank) canAccess(address string) bool {
	own := k.gpuIndex(k.GPU)
	return own >= 0 && slices.Contains(k.GPUs[own].Peers, k.gpuIndex(address))
}

// lacksPeerAccess reports whether another rank of k's host uses a GPU that k can see but not access.
func (r *Report) lacksPeerAccess(k *Rank) bool {
	return slices.ContainsFunc(r.Ranks, func(peer Rank) bool {
		visible := k.gpuIndex(peer.GPU) >= 0
		return peer.Host == k.Host && peer.GPU != k.GPU && visible && !k.canAccess(peer.GPU)
	})
}

// hidesLocalGPU reports whether another rank of k's host uses a GPU that k cannot see.
func (r *Report) hidesLocalGPU(k *Rank) bool {
	return slices.ContainsFunc(r.Ranks, func(peer Rank) bool {
		visible := k.gpuIndex(peer.GPU) >= 0
		return peer.Host == k.Host && peer.GPU != "" && !visible
	})
}

// gpuPresence returns "present" or "missing", or "" if the GPUs were skipped or could not be listed.
func (k *Rank) gpuPresence() string {
	switch {
	case k.NoGPU != "":
		return "missing"
	case len(k.GPUs) > 0:
		return "present"
	}
	return ""
}

// checkECC reports the memory errors of the GPUs that the rank sees.
func (r *Report) checkECC(k *Rank) {
	for _, gpu := range k.GPUs {
		state := k.NVML.GPUs[gpu.PCI]
		reset := "stop the GPU's processes and run nvidia-smi --gpu-reset -i " + gpu.PCI + "; replace the GPU if errors recur"

		switch {
		case state.RepairFailed:
			r.add(eccErrors, "GPU "+gpu.PCI+" could not remap a faulty row of its memory", "replace the GPU", k.Rank)
		case state.UncorrectedErrors > 0:
			count := plural.Count(int(state.UncorrectedErrors), "uncorrectable ECC error")
			r.add(eccErrors, "GPU "+gpu.PCI+" has had "+count+" since the driver was loaded", reset, k.Rank)
		case state.RepairPending:
			r.add(eccErrors, "GPU "+gpu.PCI+" has faulty memory that stays in use until the next reset", reset, k.Rank)
		case state.ECCDisabled:
			r.add(eccDisabled, "ECC is disabled on a GPU, so memory errors go unnoticed", "run nvidia-smi -e 1 and reboot", k.Rank)
		}
	}
}

// checkNVLinks finds GPUs with fewer active links than others of their model. The count alone proves
// nothing, because some models have links that are never active.
func (r *Report) checkNVLinks() {
	most := map[string]int{}     // by model
	bridged := map[string]bool{} // the models whose links connect a pair of cards
	for i := range r.Ranks {
		k := &r.Ranks[i]
		for _, gpu := range k.GPUs {
			state := k.NVML.GPUs[gpu.PCI]
			if state.NVLinks > most[gpu.Name] {
				most[gpu.Name] = state.NVLinks
				bridged[gpu.Name] = k.isBridged(state)
			}
		}
	}

	for _, k := range r.Ranks {
		for _, gpu := range k.GPUs {
			state, known := k.NVML.GPUs[gpu.PCI]
			if most[gpu.Name] == 0 && state.InactiveNVLinks > 0 {
				r.add(nvlinkInactive, "the GPUs have NVLinks, but none is active",
					"none is needed for cards without a bridge; otherwise check nvidia-smi nvlink -s and the fabric manager", k.Rank)
			}
			if !known || state.NVLinks == most[gpu.Name] {
				continue
			}

			text := fmt.Sprintf("GPU %s has %s, but others of its model have %d",
				gpu.PCI, plural.Count(state.NVLinks, "active NVLink"), most[gpu.Name])
			if state.NVLinks == 0 && bridged[gpu.Name] {
				r.add(noNVLinkBridge, text, "none is needed if the card has no NVLink bridge; otherwise reseat the bridge", k.Rank)
			} else {
				r.add(nvlinkDown, text, "check nvidia-smi nvlink -s and the fabric manager, and reset the GPU", k.Rank)
			}
		}
	}
}

// isBridged reports whether all links of a GPU lead to one other GPU, as those of an optional bridge do.
func (k *Rank) isBridged(state gpustate.GPU) bool {
	return len(state.NVLinkPeers) == 1 && k.hasDirectNVLinks(state)
}

// hasDirectNVLinks reports whether a GPU's links are known to lead to other GPUs rather than to switches.
func (k *Rank) hasDirectNVLinks(state gpustate.GPU) bool {
	return slices.ContainsFunc(k.Topology.GPUs, func(gpu topo.PCIDevice) bool { return state.NVLinkPeers[gpu.Address] > 0 })
}

// lacksNVLinkTo reports whether it is known that no NVLink connects the rank's GPU to the one at address.
// A switch connects all GPUs.
func (k *Rank) lacksNVLinkTo(address string) bool {
	state, known := k.NVML.GPUs[k.GPU]
	if !known {
		return false
	}
	if state.NVLinks == 0 {
		return true
	}
	return k.hasDirectNVLinks(state) && state.NVLinkPeers[address] == 0
}
