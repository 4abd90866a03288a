package cluster

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

var numClusters = flag.Int("clusters", 3, "number of generated clusters")

// TestGeneratedClusters checks on random clusters that results are exact, that each fallback affects only
// what is broken, and that it is named once.
func TestGeneratedClusters(t *testing.T) {
	seed := testenv.Seed(t)
	for i := range *numClusters {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, uint64(i)))
			d := generate(rng)
			t.Log(d)
			t.Logf("to run only this cluster: RINGO_TEST_SEED=%d .ci/env go test ./internal/test/e2e/cluster -run '%s' -clusters %d",
				seed, fmt.Sprintf("GeneratedClusters/^%d$", i), i+1)

			last := step{
				Op:           operations[rng.IntN(len(operations))],
				Bytes:        1000 << rng.IntN(11),
				Type:         reduce.BF16,
				Root:         rng.IntN(len(d.hosts)),
				Unregistered: rng.IntN(2) == 0,
				Once:         true,
			}
			c := emulator.New(t, d.hosts...)
			r := run(t, c, step{Op: allReduce, Bytes: 2 << 20}, step{Op: allToAll, Bytes: 1 << 20}, last)
			assert.Contains(t, r.steps[0][0].Info.Transport, "verbs")

			o := newOracle(d, c, r)
			o.checkTraffic(t, r.steps[0], d.uniform || !d.fabric.isolatesRails())
			o.checkTraffic(t, r.steps[1], !d.fabric.isolatesRails())
			o.checkFailedPorts(t)
			o.checkWarnings(t, r)
		})
	}
}

// An oracle derives from a description what its ranks may do. It knows nothing of plans.
type oracle struct {
	*description
	cluster      *emulator.Cluster
	ranks        []rankHardware
	portWarnings string
}

// rankHardware is what a rank has to work with.
type rankHardware struct {
	emulator.Place
	host    emulator.Host
	working []int // the ports of the host that reach another one
	near    []int // those of them next to the rank's GPU
}

func works(p emulator.Port) bool { return !p.Down && !p.Blocked }

func newOracle(d *description, c *emulator.Cluster, r result) *oracle {
	o := &oracle{description: d, cluster: c}
	o.portWarnings = strings.Join(warningsOf(r, cause.PortDown), "\n")

	for _, place := range c.Places() {
		k := rankHardware{Place: place, host: d.hosts[place.Host]}
		for i, p := range k.host.Ports {
			if !works(p) || o.mentions(place.Host, i) > 0 { // checkFailedPorts checks the mentions
				continue
			}
			k.working = append(k.working, i)
			if p.NUMA == place.LocalRank {
				k.near = append(k.near, i)
			}
		}
		o.ranks = append(o.ranks, k)
	}
	return o
}

func (k rankHardware) lacksPeerAccess() bool { return k.host.IsolateGPUs && k.host.NumRanks() > 1 }

// gpuDirectCauses returns the reasons why the rank's GPU cannot use some of ports.
func (k rankHardware) gpuDirectCauses(ports []int) []cause.Code {
	if len(k.near) == 0 {
		return []cause.Code{cause.GPUDirectDistance}
	}

	var codes []cause.Code
	for _, port := range ports {
		switch k.host.Ports[port].GPUDirectWith[k.LocalRank] {
		case emulator.GPUDirectWorks:
		case emulator.GPUDirectUnsupported:
			codes = append(codes, cause.GPUDirectRefused)
		default:
			codes = append(codes, cause.GPUDirectCorrupt)
		}
	}
	return codes
}

// allowedPorts returns the ports that may carry the rank's data. onRail is whether it has no need for a detour.
func (k rankHardware) allowedPorts(onRail bool) []int {
	if onRail && len(k.near) > 0 {
		return k.near
	}
	return k.working
}

// checkTraffic checks the counters of a large call with registered buffers.
func (o *oracle) checkTraffic(t *testing.T, call outcome, onRail bool) {
	for rank, k := range o.ranks {
		where := fmt.Sprintf("step %d, rank %d", call[rank].Step, rank)
		counters := call[rank].Counters
		allowed := k.allowedPorts(onRail)
		for port := range k.host.Ports {
			if !slices.Contains(allowed, port) {
				assert.Zero(t, counters.NIC.Sent[o.cluster.PortNumber(k.Host, port)], "%s: bytes through %s", where, k.host.PortName(port))
			}
		}

		if len(k.gpuDirectCauses(allowed)) == 0 && !k.lacksPeerAccess() {
			assert.Zero(t, counters.Driver.HostBytes(), "%s: bytes through host memory", where)
		}
		if k.host.PinLimit == 0 {
			assert.Zero(t, counters.Driver.PageableBytes, "%s: pageable bytes", where)
		}
	}
}

// mentions returns how often the job has named a port as failed.
func (o *oracle) mentions(host, port int) int {
	return strings.Count(o.portWarnings, o.cluster.Network.Hosts[host].Name+" "+o.hosts[host].PortName(port))
}

// checkFailedPorts checks that the job names each failed port once, and no other.
func (o *oracle) checkFailedPorts(t *testing.T) {
	for host, h := range o.hosts {
		for i, p := range h.Ports {
			want := []int{1}
			if !o.isDecidable(host, p) {
				want = []int{0, 1}
			} else if works(p) {
				want = []int{0}
			}
			assert.Contains(t, want, o.mentions(host, i), "warnings of %s on host %d", h.PortName(i), host)
		}
	}
}

// isDecidable reports whether Join has the evidence to tell whether a port has failed.
func (o *oracle) isDecidable(host int, p emulator.Port) bool {
	h := o.hosts[host]
	if p.Down {
		// An InfiniBand port looks as if it had never been cabled, unless another GPU has more links.
		links := make([]int, len(h.GPUs))
		for _, q := range h.Ports {
			if !q.Down {
				links[q.NUMA]++
			}
		}
		return p.RoCE || links[p.NUMA] < slices.Max(links)
	}

	// A lost test message may be the fault of either end. It takes a rank on each of two ports to test them.
	suspect := false
	witnessed := false
	for other, peer := range o.hosts {
		for _, q := range peer.Ports {
			if q.Network == p.Network {
				suspect = suspect || q.Blocked
				witnessed = witnessed || (other != host && works(q) && q.NUMA < peer.NumRanks())
			}
		}
	}
	return !suspect || (witnessed && p.NUMA < h.NumRanks())
}

// keptPorts returns the ports next to the GPU of rank, without those that a neighbor uses in its place because no port is
// next to the neighbor's GPU. rank does not need GPUDirect on those ports, so a fault there causes no fallback.
func (o *oracle) keptPorts(rank int, nics []transport.NIC) []int {
	k := o.ranks[rank]
	kept := slices.Clone(k.near)
	for other, neighbor := range o.ranks {
		borrows := neighbor.Host == k.Host && len(neighbor.near) == 0
		if borrows && nics[other].Name != nics[rank].Name {
			kept = slices.DeleteFunc(kept, func(port int) bool { return k.host.PortName(port) == nics[other].Name })
		}
	}
	return kept
}

// checkWarnings checks that every warning has a reason. A fault of the network is named once by the job, and
// one within a host once by each process that it affects.
func (o *oracle) checkWarnings(t *testing.T, r result) {
	for _, code := range []cause.Code{cause.PortDown, cause.GPUDirectDistance, cause.GPUDirectRefused, cause.GPUDirectCorrupt} {
		assert.LessOrEqual(t, len(warningsOf(r, code)), 1, "warnings of %s", code)
	}

	nics := r.steps[0][0].Info.NICs
	for rank, k := range o.ranks {
		for _, code := range k.gpuDirectCauses(o.keptPorts(rank, nics)) {
			assert.NotEmpty(t, warningsOf(r, code), "warnings of %s for rank %d", code, rank)
		}

		own := result{outputs: r.outputs[rank : rank+1]}
		var required []cause.Code
		if k.lacksPeerAccess() {
			required = append(required, cause.PeerAccessRefused)
		}
		if o.cluster.Counters(t, rank).Driver.RefusedPins > 0 {
			required = append(required, cause.GPUPinning)
		}
		for _, code := range required {
			assert.Len(t, warningsOf(own, code), 1, "rank %d: warnings of %s", rank, code)
		}

		allowed := append(required, cause.PortDown) // see checkFailedPorts
		allowed = append(allowed, k.gpuDirectCauses(k.allowedPorts(!o.fabric.isolatesRails()))...)
		if o.fabric.isolatesRails() {
			allowed = append(allowed, cause.CrossRail)
			assert.LessOrEqual(t, len(warningsOf(own, cause.CrossRail)), 1, "rank %d: warnings of %s", rank, cause.CrossRail)
		}
		for _, line := range own.warnings() {
			expected := slices.ContainsFunc(allowed, func(code cause.Code) bool { return hasCode(line, code) })
			assert.True(t, expected, "rank %d has no reason for %s", rank, line)
		}
	}
}
