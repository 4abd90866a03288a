package doctor

import (
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/gpustate"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/pcie"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestEveryCauseIsDocumented checks that each declared cause has a severity, and the same one in the reference.
func TestEveryCauseIsDocumented(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join("../../../..", name))
		require.NoError(t, err)
		return string(text)
	}
	reference := read("docs/guides/doctor.md")
	sources := read("internal/report/cause/cause.go") + read("cmd/ringo/internal/doctor/causes.go")

	declarations := regexp.MustCompile(`Code += "(.*?)"`).FindAllStringSubmatch(sources, -1)
	assert.Len(t, isProblem, len(declarations))
	for _, match := range declarations {
		code := match[1]
		assert.Contains(t, isProblem, cause.Code(code))

		severity := "note"
		if isProblem[cause.Code(code)] {
			severity = "problem"
		}
		row := regexp.MustCompile("(?m)^[|][^|]*`" + code + "`[^|]*[|] " + severity + " [|]")
		assert.True(t, row.MatchString(reference), "docs/guides/doctor.md does not list %s as a %s", code, severity)
	}
}

// A path gives a test access to the PCIe state of a rank's GPU and NIC, which share a switch.
type path struct {
	gpu, nic pcie.Device
	onGrace  bool
}

func healthyPath() *path {
	below := func(slot, address string) pcie.Device {
		link := pcie.Link{Address: address, Width: 16, MaxWidth: 16, SlotWidth: 16, Speed: 32, MaxSpeed: 32, SlotSpeed: 32}
		uplink := link
		uplink.Address = "upstream"
		return pcie.Device{
			Bridges: []pcie.Bridge{{Address: "root"}, {Address: "upstream"}, {Address: slot}},
			Links:   []pcie.Link{link, uplink},
		}
	}
	return &path{gpu: below("slot0", "gpu"), nic: below("slot1", "nic")}
}

// assertCauses checks that r has one finding for each of the causes want, and no other.
func assertCauses(t *testing.T, r *Report, want ...cause.Code) {
	t.Helper()
	r, text := reload(t, r)

	var got []cause.Code
	for _, f := range r.Findings {
		got = append(got, f.Cause)
		assert.Contains(t, text, "cause: "+string(f.Cause))
	}
	assert.ElementsMatch(t, want, got, text)

	wantProblem := slices.ContainsFunc(want, func(code cause.Code) bool { return isProblem[code] })
	assert.Equal(t, wantProblem, r.Err() != nil, text)
}

func causes(codes ...cause.Code) []cause.Code { return codes }

func TestPCIe(t *testing.T) {
	testenv.Long(t)
	tests := map[string]struct {
		change func(*path)
		want   []cause.Code
	}{
		"healthy":    {func(*path) {}, nil},
		"unreadable": {func(p *path) { p.nic.Links[0] = pcie.Link{MaxWidth: 16} }, nil},
		"narrow NIC": {func(p *path) { p.nic.Links[0].Width = 4 }, causes(pcieWidth)},
		"narrow GPU": {func(p *path) { p.gpu.Links[0].Width = 8 }, causes(pcieWidth)},
		"idle GPU":   {func(p *path) { p.gpu.Links[0].Speed = 2.5 }, nil},
		"narrow idle GPU": {func(p *path) {
			p.gpu.Links[0].Speed = 2.5
			p.gpu.Links[0].Width = 8
		}, causes(pcieIdle)},
		"slow NIC":      {func(p *path) { p.nic.Links[0].Speed = 8 }, causes(pcieSpeed)},
		"ACS":           {func(p *path) { p.nic.Bridges[2].Redirects = true }, causes(acs)},
		"root port ACS": {func(p *path) { p.nic.Bridges[0].Redirects = true }, nil},
		"IOMMU":         {func(p *path) { p.nic.Translated = true }, causes(iommu)},
		"narrow switch": {func(p *path) {
			p.gpu.Links[1].Width = 8
			p.nic.Links[1].Width = 8
		}, causes(pcieWidth)},
		"narrow slot": {func(p *path) {
			p.nic.Links[0].Width = 8
			p.nic.Links[0].SlotWidth = 8
		}, causes(pcieSlot)},
		"passed through": {func(p *path) {
			p.gpu = pcie.Device{Links: []pcie.Link{{Address: "gpu", Width: 8, MaxWidth: 16}}}
		}, causes(pcieSlot)},
		"narrow below an unreadable bridge": {func(p *path) {
			p.nic.Links[0] = pcie.Link{Address: "nic", Width: 4, MaxWidth: 16}
		}, causes(pcieWidth)},
		"older slot": {func(p *path) {
			p.nic.Links[0].Speed = 16
			p.nic.Links[0].SlotSpeed = 16
		}, causes(pcieSlot)},
		"isolation without a common switch": {func(p *path) {
			p.nic.Bridges = []pcie.Bridge{{Address: "other root", Redirects: true}}
			p.nic.Translated = true
		}, nil},
		"Grace": {func(p *path) {
			p.onGrace = true
			p.gpu.Translated = true
			p.gpu.Links[0].Width = 1
		}, nil},
	}

	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			p := healthyPath()
			c.change(p)

			r := cluster(t)
			k := &r.Ranks[1]
			k.PCIe = map[string]pcie.Device{k.GPU: p.gpu, k.port().PCI.Address: p.nic}
			for i := range k.Topology.GPUs {
				k.Topology.GPUs[i].OnGrace = p.onGrace
			}
			assertCauses(t, r, c.want...)
		})
	}
}

// showTwoGPUs lets k see a second GPU, with peer access in both directions, and returns its address.
func showTwoGPUs(k *Rank) string {
	first, second := k.Topology.GPUs[0].Address, k.Topology.GPUs[1].Address
	k.GPUs = []cuda.GPU{{PCI: first, Peers: []int{1}}, {Index: 1, PCI: second, Peers: []int{0}}}
	return second
}

func TestIsolationBetweenGPUs(t *testing.T) {
	testenv.Long(t)
	gpus := cluster(t).Ranks[0].Topology.GPUs
	linkedTo := func(address string) gpustate.GPU {
		return gpustate.GPU{NVLinks: 12, NVLinkPeers: map[string]int{address: 12}}
	}
	tests := map[string]struct {
		state    gpustate.GPU
		variable string
		want     []cause.Code
	}{
		"no NVLink":             {want: causes(acs)},
		"bridge to the peer":    {state: linkedTo(gpus[1].Address)},
		"bridge to another GPU": {state: linkedTo(gpus[2].Address), want: causes(acs)},
		"NVSwitch":              {state: linkedTo("switch")},
		"hidden NVLink peers":   {state: gpustate.GPU{NVLinks: 12}},
		"disabled by 1":         {variable: "RINGO_P2P_DISABLE=1"},
		"disabled by true":      {variable: "RINGO_P2P_DISABLE=true"},
		"not disabled":          {variable: "RINGO_P2P_DISABLE=0", want: causes(acs)},
	}

	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			p := healthyPath()
			p.gpu.Bridges[2].Redirects = true

			r := cluster(t)
			k := &r.Ranks[1]
			peer := showTwoGPUs(k)
			k.GPUs[0].Name = "another model"
			k.NVML.GPUs[k.GPU] = c.state
			k.Environment = []string{c.variable}
			k.PCIe = map[string]pcie.Device{k.GPU: p.gpu, peer: p.nic}
			assertCauses(t, r, c.want...)

			k.GPUs[0].Peers = nil
			assertCauses(t, r)
		})
	}
}

func TestIsolationWithoutGPUDirect(t *testing.T) {
	for level, want := range map[string][]cause.Code{"LOC": nil, "loc": nil, "pix": causes(acs)} {
		p := healthyPath()
		p.nic.Bridges[2].Redirects = true

		r := cluster(t)
		k := &r.Ranks[1]
		k.Environment = []string{"RINGO_NET_GDR_LEVEL=" + level}
		k.PCIe = map[string]pcie.Device{k.GPU: p.gpu, k.port().PCI.Address: p.nic}
		assertCauses(t, r, want...)
	}
}

func TestNoActiveNVLink(t *testing.T) {
	r := cluster(t)
	for _, k := range r.Ranks {
		k.NVML.GPUs[k.GPU] = gpustate.GPU{InactiveNVLinks: 18}
	}
	assertCauses(t, r, nvlinkInactive)
}

func TestGPUState(t *testing.T) {
	tests := map[string]struct {
		state gpustate.GPU
		want  cause.Code
	}{
		"two links down":   {gpustate.GPU{NVLinks: 16}, nvlinkDown},
		"all links down":   {gpustate.GPU{InactiveNVLinks: 18}, nvlinkDown},
		"errors":           {gpustate.GPU{NVLinks: 18, UncorrectedErrors: 1}, eccErrors},
		"repair pending":   {gpustate.GPU{NVLinks: 18, RepairPending: true}, eccErrors},
		"remapping failed": {gpustate.GPU{NVLinks: 18, RepairFailed: true}, eccErrors},
		"ECC disabled":     {gpustate.GPU{NVLinks: 18, ECCDisabled: true}, eccDisabled},
	}

	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			r := cluster(t)
			k := &r.Ranks[1]
			k.NVML.GPUs[k.GPU] = c.state
			assertCauses(t, r, c.want)
		})
	}
}

func TestNVLinksThatAreAbsentByDesign(t *testing.T) {
	r := cluster(t)
	k := &r.Ranks[1]
	k.NVML.GPUs[k.GPU] = gpustate.GPU{}
	k.GPUs[0].Name = "another model"
	assertCauses(t, r)

	k.GPUs[0].Name = ""
	first := &r.Ranks[0]
	first.NVML.GPUs[first.GPU] = gpustate.GPU{NVLinks: 18, NVLinkPeers: map[string]int{first.Topology.GPUs[1].Address: 18}}
	assertCauses(t, r, noNVLinkBridge)
}

func TestPortsThatAreDown(t *testing.T) {
	// All hosts have the same ports, so that comparing them shows nothing.
	r := cluster(t)
	for i := range r.Ranks {
		spare := topo.Port{Device: "mlx5_8", Number: 1, State: "DOWN", Unusable: "port state is DOWN"}
		r.Ranks[i].Topology.Ports = append(r.Ranks[i].Topology.Ports, spare)
	}
	assertCauses(t, r, portUnused)

	for _, k := range r.Ranks {
		p := &k.Topology.Ports[7]
		p.State = "DOWN"
		p.Unusable = "port state is DOWN"
	}
	assertCauses(t, r, portUnused, cause.PortDown)
}

func TestErrorsOnUnusedPorts(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*topo.Port)
		want   []cause.Code
	}{
		"rail":     {func(*topo.Port) {}, causes(portErrors)},
		"excluded": {func(p *topo.Port) { p.Excluded = true }, causes(portUnused)},
		"storage":  {func(p *topo.Port) { p.Rate = 25 }, causes(portUnused, portUnused)},
	} {
		t.Run(name, func(t *testing.T) {
			r := cluster(t)
			for _, k := range r.Ranks {
				c.change(&k.Topology.Ports[7])
			}
			k := &r.Ranks[1]
			k.Counters = []bench.NetworkCounter{{Device: k.Topology.Ports[7].String(), Name: "symbol_error", Count: 1}}
			assertCauses(t, r, c.want...)
		})
	}
}

func TestPastPortErrors(t *testing.T) {
	r := cluster(t)
	r.Ranks[1].PastErrors = []bench.NetworkCounter{{Device: "mlx5_0:1", Name: "link_downed", Count: 1}}
	assertCauses(t, r, pastPortErrors)
}

func TestWarnings(t *testing.T) {
	warned := func(code cause.Code) (*Report, *Rank) {
		r := cluster(t)
		attributes := map[string]string{"cause": "an error", cause.Key: string(code)}
		r.Ranks[1].Log = []Event{{slog.LevelInfo, "a detail", attributes}, {slog.LevelWarn, "a warning", attributes}}
		return r, &r.Ranks[1]
	}

	for _, code := range causes(cause.CrossRail, cause.GPUDirectRefused, cause.GPUDirectDisabled, cause.PeerAccessRefused) {
		r, _ := warned(code)
		assertCauses(t, r, code)
	}

	t.Run("without a cause", func(t *testing.T) {
		r, _ := warned("")
		assertCauses(t, r, libraryLog, libraryLog)
	})
	t.Run("distant NIC", func(t *testing.T) {
		r, k := warned(cause.GPUDirectDistance)
		k.NIC = "mlx5_7:1"
		assertCauses(t, r, cause.GPUDirectDistance)
	})
	t.Run("two visible GPUs", func(t *testing.T) {
		r, k := warned(cause.PeerAccessRefused)
		k.Host = r.Ranks[0].Host
		k.GPU = showTwoGPUs(k)
		k.NIC = "mlx5_1:1"
		assertCauses(t, r, cause.PeerAccessRefused)

		k.GPUs[1].Peers = nil
		assertCauses(t, r, noPeerAccess)
	})
	t.Run("one visible GPU", func(t *testing.T) {
		r, k := warned(cause.PeerAccessRefused)
		k.Host = r.Ranks[0].Host
		k.GPU = k.Topology.GPUs[1].Address
		k.GPUs = []cuda.GPU{{PCI: k.GPU}}
		k.NIC = "mlx5_1:1"
		assertCauses(t, r, gpuHidden)
	})
}
