package bootstrap

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// A pod is the part of a host that a job has.
type pod struct {
	topology topo.Topology
	ranks    []extension.Affinity
	cables   map[string]int // the true rail, by the address of the physical function
}

// An addressPlan divides a fabric into subnets.
type addressPlan int

const (
	oneSubnet addressPlan = iota
	subnetPerRail
	subnetPerHost
	subnetPerPort
	numAddressPlans
)

func (a addressPlan) network(rng *rand.Rand, host, rail int) string {
	switch a {
	case subnetPerRail:
		return fmt.Sprint("rail", rail)
	case subnetPerHost:
		return fmt.Sprint("host", host)
	case subnetPerPort:
		return fmt.Sprint("port", rng.Uint64())
	default:
		return "fabric"
	}
}

// A hostModel holds what the hosts of a generated cluster have in common.
type hostModel struct {
	switches   int
	gpus, nics int // per switch
	addresses  addressPlan
}

func generatePods(rng *rand.Rand) []pod {
	model := hostModel{
		switches:  2 + rng.IntN(3),
		gpus:      1 + rng.IntN(2),
		addresses: addressPlan(rng.IntN(int(numAddressPlans))),
	}
	model.nics = 1 + rng.IntN(model.gpus)

	pods := make([]pod, 3+rng.IntN(3))
	for host := range pods {
		pods[host] = model.generate(rng, host)
	}
	return pods
}

// generate returns a pod that may lack the devices of one PCI switch, and may have a port that is down.
func (m hostModel) generate(rng *rand.Rand, host int) pod {
	rails := rng.Perm(m.switches * m.nics)
	if m.addresses != subnetPerRail { // nothing else reveals that a host is cabled differently
		slices.Sort(rails)
	}
	lacking := rng.IntN(3 * m.switches)
	buses := rng.Perm(m.switches)

	p := pod{cables: map[string]int{}}
	for s := range m.switches {
		place := topo.PCIDevice{Path: []string{fmt.Sprint("bridge", s), "switch"}, NUMA: s / 2}
		for i := range m.gpus {
			gpu := place
			gpu.Address = fmt.Sprintf("gpu%d.%d", s, i)
			p.topology.GPUs = append(p.topology.GPUs, gpu) // sysfs also shows those of other pods
			if s != lacking {
				p.ranks = append(p.ranks, extension.Affinity{GPU: gpu.Address})
			}
		}
		if s == lacking {
			continue
		}

		for i, rail := range rails[s*m.nics:][:m.nics] {
			port := topo.Port{Number: 1, PCI: place, State: "ACTIVE", Rate: 400}
			port.Network = m.addresses.network(rng, host, rail)
			port.PhysicalFunction = fmt.Sprintf("nic%d.%d", buses[s], i)
			p.topology.Ports = append(p.topology.Ports, port)
			p.cables[port.PhysicalFunction] = rail
		}
	}

	if ports := p.topology.Ports; len(ports) > 1 && rng.IntN(4) == 0 {
		down := &ports[rng.IntN(len(ports))]
		down.State = "DOWN"
		down.Unusable = "port state is DOWN"
	}
	rng.Shuffle(len(p.ranks), func(i, j int) { p.ranks[i], p.ranks[j] = p.ranks[j], p.ranks[i] })
	return p
}

// rename gives the pod other virtual functions, and lists them by name, as discovery does.
func (p pod) rename(rng *rand.Rand) {
	ports := p.topology.Ports
	numbers := rng.Perm(2 * len(ports))
	for i := range ports {
		ports[i].Device = fmt.Sprintf("mlx5_%02d", numbers[i])
		ports[i].PCI.Address = fmt.Sprint("function", rng.Uint64())
	}
	slices.SortFunc(ports, func(a, b topo.Port) int { return cmp.Compare(a.Device, b.Device) })
}

// A railPlan holds the decisions that depend on the NICs.
type railPlan struct {
	cables   []int       // the true rail of each rank
	query    tuner.Query // all that the planner learns about the group
	sharding *schedule.Sharding
}

// planRenamed renames the devices of pods, assigns them to the ranks and plans.
func planRenamed(t *testing.T, rng *rand.Rand, pods []pod) railPlan {
	var plan railPlan
	cs := &Connections{Generation: &membership.Generation{}, Profile: calibration.Default()}
	for host, p := range pods {
		p.rename(rng)
		assignments, err := p.topology.Assign(p.ranks)
		require.NoError(t, err)

		for _, a := range assignments {
			nic := transport.NIC{Name: a.Port.String(), Network: a.Port.Network, Position: a.Port.Position, Rate: a.Port.Rate}
			cs.members = append(cs.members, member{Machine: fmt.Sprint("host", host)})
			cs.unboundNICs = append(cs.unboundNICs, nic)
			plan.cables = append(plan.cables, p.cables[a.Port.PhysicalFunction])
		}
	}
	cs.links.machines = groupRanks(cs.members, (*member).machine)

	query, hosts := cs.Topology()
	query.Ranks = len(cs.members)
	shape := tuner.Default().NewNetwork(&query, hosts, nil).Shape(tuner.Hierarchical, 0)
	plan.query = query
	plan.sharding = schedule.NewSharding(&shape)
	return plan
}

// TestGeneratedRails checks that device names change no plan, and that each rail on which all hosts have a
// rank carries a shard that never leaves it.
func TestGeneratedRails(t *testing.T) {
	seed := testenv.Seed(t)
	for i := range uint64(1000) {
		rng := rand.New(rand.NewPCG(seed, i))
		pods := generatePods(rng)
		plan := planRenamed(t, rng, pods)
		require.Equal(t, plan, planRenamed(t, rng, pods), "description %d", i)

		hostsOnRail := map[int]int{}
		ownersOnRail := map[[2]int]int{} // by shard and rail
		for host, owners := range plan.sharding.Owners {
			rails := map[int]bool{}
			for _, rank := range slices.Concat(owners, plan.sharding.Spares[host]) {
				rails[plan.cables[rank]] = true
			}
			for rail := range rails {
				hostsOnRail[rail]++
			}
			for shard, rank := range owners {
				ownersOnRail[[2]int{shard, plan.cables[rank]}]++
			}
		}

		for rail, hosts := range hostsOnRail {
			most := 0
			for shard := range plan.sharding.Shards() {
				most = max(most, ownersOnRail[[2]int{shard, rail}])
			}
			if hosts == len(pods) {
				require.Equal(t, hosts, most, "description %d: owners on rail %d of %v in %v", i, rail, plan.cables, plan.sharding)
			}
		}
	}
}
