package doctor

import "github.com/ringo-ccl/ringo/internal/report/cause"

// The causes that only these checks find. Package cause has those that the library logs.
const (
	rankMissing    cause.Code = "rank-missing"
	interrupted    cause.Code = "interrupted"
	stepFailed     cause.Code = "step-failed"
	wrongResults   cause.Code = "wrong-results"
	libraryLog     cause.Code = "library-log"
	oversubscribed cause.Code = "oversubscribed"

	pathFailed       cause.Code = "path-failed"
	pathHung         cause.Code = "path-hung"
	pathCrashed      cause.Code = "path-crashed"
	rareWrongResults cause.Code = "rare-wrong-results"
	eventOrder       cause.Code = "event-order"
	ncclFailed       cause.Code = "nccl-failed"
	ncclDiffers      cause.Code = "nccl-differs"
	ncclOmitted      cause.Code = "nccl-omitted"

	versionMismatch cause.Code = "version-mismatch"
	softwareDiffers cause.Code = "software-differs"
	ncclVariable    cause.Code = "nccl-variable"
	limitTooLow     cause.Code = "limit-too-low"
	limitFinite     cause.Code = "limit-finite"
	noHugePages     cause.Code = "no-huge-pages"
	noProfile       cause.Code = "no-profile"
	networkUnused   cause.Code = "network-unused"

	mtuMismatch      cause.Code = "mtu-mismatch"
	smallMTU         cause.Code = "small-mtu"
	capacityMismatch cause.Code = "capacity-mismatch"
	portUnused       cause.Code = "port-unused"
	portErrors       cause.Code = "port-errors"
	pastPortErrors   cause.Code = "past-port-errors"
	congestion       cause.Code = "congestion"

	pcieWidth cause.Code = "pcie-width"
	pcieSpeed cause.Code = "pcie-speed"
	pcieSlot  cause.Code = "pcie-slot"
	pcieIdle  cause.Code = "pcie-idle"
	acs       cause.Code = "acs"
	iommu     cause.Code = "iommu"

	gpuMissing        cause.Code = "gpu-missing"
	gpuHidden         cause.Code = "gpu-hidden"
	noPeerAccess      cause.Code = "no-peer-access"
	nvlinkDown        cause.Code = "nvlink-down"
	nvlinkInactive    cause.Code = "nvlink-inactive"
	noNVLinkBridge    cause.Code = "no-nvlink-bridge"
	eccErrors         cause.Code = "ecc-errors"
	eccDisabled       cause.Code = "ecc-disabled"
	gpuDirectUntested cause.Code = "gpudirect-untested"
	softwareNIC       cause.Code = "software-nic"
)

// isProblem decides the exit status. A problem is something that an operator can repair. Anything that a
// healthy cluster may show, because of its design or its history, is a note.
var isProblem = map[cause.Code]bool{
	rankMissing:  true,
	interrupted:  true,
	stepFailed:   true,
	wrongResults: true,

	pathFailed:       true,
	pathHung:         true,
	pathCrashed:      true,
	rareWrongResults: true,
	eventOrder:       true,

	versionMismatch:       true,
	limitTooLow:           true,
	cause.InvalidSetting:  true,
	cause.UnknownLocation: true,

	mtuMismatch:             true,
	capacityMismatch:        true,
	portErrors:              true,
	cause.PortDown:          true,
	cause.TransportFallback: true,
	cause.SharedMemory:      true,
	cause.Registration:      true,

	pcieWidth: true,
	pcieSpeed: true,
	acs:       true,
	iommu:     true,

	gpuMissing:              true,
	nvlinkDown:              true,
	eccErrors:               true,
	cause.GPUMemory:         true,
	cause.GPUPinning:        true,
	cause.GPUIPC:            true,
	cause.PeerAccessRefused: true,
	cause.PeerAccessCorrupt: true,
	cause.GPUDirectRefused:  true,
	cause.GPUDirectCorrupt:  true,
	cause.GPUDirectUnknown:  true,

	libraryLog:              false,
	oversubscribed:          false,
	softwareDiffers:         false,
	ncclVariable:            false,
	ncclFailed:              false,
	ncclDiffers:             false,
	ncclOmitted:             false,
	limitFinite:             false,
	noHugePages:             false,
	noProfile:               false,
	networkUnused:           false,
	cause.InterleavedSites:  false,
	cause.UnlabeledSites:    false,
	smallMTU:                false,
	portUnused:              false,
	pastPortErrors:          false,
	congestion:              false,
	pcieSlot:                false,
	pcieIdle:                false,
	gpuHidden:               false,
	noPeerAccess:            false,
	nvlinkInactive:          false,
	noNVLinkBridge:          false,
	eccDisabled:             false,
	gpuDirectUntested:       false,
	softwareNIC:             false,
	cause.CrossRail:         false,
	cause.GPUDirectDistance: false,
	cause.GPUDirectDisabled: false,
	cause.GPUDirectAbsent:   false,
}
