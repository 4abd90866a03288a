package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// placed returns rank 0's configuration given each rank's host and rack.
func placed(hostOf, rackOf []int) Config {
	cfg := Config{Profile: tuner.Default(), Hosts: make([][]int, slices.Max(hostOf)+1)}
	var locations []string
	for rank, host := range hostOf {
		cfg.Hosts[host] = append(cfg.Hosts[host], rank)
		locations = append(locations, fmt.Sprintf("rack=r%d/node=n%02d", rackOf[rank], host))
	}

	cfg.RingOrder = placement.OrderLocations(locations)
	cfg.Query = tuner.Query{
		Ranks:            len(hostOf),
		HostsConsecutive: slices.IsSorted(hostOf),
		Shared:           len(cfg.Hosts) < len(hostOf),
		Uplinks:          tuner.Uplinks(locations),
	}
	for _, ranks := range cfg.Hosts {
		cfg.Query.Hosts = append(cfg.Query.Hosts, len(ranks))
	}
	return cfg
}

// traffic returns the most bytes that the compiled programs of all ranks send out of one domain, and
// into one. A domain is a NIC, a host or a rack, and domainOf holds that of each rank. Above 128 ranks,
// traffic counts only every ninth sender, which must then have a domain of its own. With 8 ranks per
// host, that sample includes every local rank.
func traffic(t *testing.T, compiled *CompiledCall, domainOf []int) (sent, received int) {
	j := &compiled.Job
	out := make([]int, len(domainOf))
	in := make([]int, len(domainOf))
	for rank, from := range domainOf {
		if len(domainOf) > 128 && rank%9 != 0 {
			continue
		}
		p, err := program.Compile(j.Program.Schedule, rank)
		require.NoError(t, err)

		for _, op := range p.Flow.Ops {
			to := domainOf[op.Peer]
			leavesDomain := op.Kind == program.Send && to != from && !p.Flow.Out[op.Route].Local
			if !leavesDomain {
				continue
			}

			// Partial results travel in the wire datatype, and finished ones in that of the buffers.
			bytes := j.OnWire().Layout.Len(p.Chunks[op.Chunk])
			if op.Final {
				bytes = j.Layout.Len(p.Chunks[op.Chunk])
			}
			out[from] += bytes
			in[to] += bytes
		}
	}
	return slices.Max(out), slices.Max(in)
}

// callOfSize returns a call on about the given number of bytes, including all blocks.
func callOfSize(c schedule.Collective, typ reduce.Type, ranks, bytes int) Call {
	if c.HasBlocks() {
		bytes /= ranks
	}
	return newCall(c, typ, ranks, bytes/typ.Size())
}

// place returns the host and the rack of each rank of s in the named layout.
func place(s shape, layout string) (hostOf, rackOf []int) {
	for rank := range s.ranks() {
		host := rank / s.localSize
		rack := 0
		switch layout {
		case "round-robin":
			host = rank % s.hosts
		case "two racks":
			rack = 2 * host / s.hosts
		case "alternating racks":
			rack = host % 2
		}
		hostOf = append(hostOf, host)
		rackOf = append(rackOf, rack)
	}
	return hostOf, rackOf
}

// TestDefaultSendsMinimalBytes compares the bytes that leave the busiest host and rack with the lower
// bound for a host.
func TestDefaultSendsMinimalBytes(t *testing.T) {
	testenv.Long(t)
	for _, s := range []shape{{2, 1}, {4, 1}, {8, 1}, {2, 2}, {4, 2}, {8, 2}, {2, 4}, {2, 8}, {3, 3}} {
		for _, layout := range []string{"consecutive", "round-robin", "two racks", "alternating racks"} {
			hostOf, rackOf := place(s, layout)
			for _, cores := range []int{2, 64} {
				t.Run(fmt.Sprintf("%v/%s/%d cores", s, layout, cores), func(t *testing.T) {
					cfg := placed(hostOf, rackOf)
					cfg.Profile.Cores = cores
					checkMinimalBytes(t, New(cfg), hostOf, rackOf)
				})
			}
		}
	}
}

func checkMinimalBytes(t *testing.T, p *Planner, hostOf, rackOf []int) {
	remote := 1 - 1/float64(len(p.cfg.Hosts)) // the fraction of the data that belongs to other hosts
	for _, c := range []struct {
		collective schedule.Collective
		typ        reduce.Type
		minimum    float64 // the lower bound, as a multiple of the size of the data
		limit      float64 // as a multiple of the lower bound
	}{
		{collective: schedule.AllReduce, typ: f32, minimum: 2 * remote, limit: 1.1},
		{collective: schedule.AllReduce, typ: reduce.BF16, minimum: 2 * remote, limit: 1.55}, // partial sums are twice as wide
		{collective: schedule.ReduceScatter, typ: f32, minimum: remote, limit: 1.1},
		{collective: schedule.AllGather, typ: f32, minimum: remote, limit: 1.1},
		{collective: schedule.Broadcast, typ: f32, minimum: 1, limit: 1.1},
	} {
		for _, bytes := range []int{8 << 20, 16 << 20, 1 << 30} {
			call := callOfSize(c.collective, c.typ, len(hostOf), bytes)
			call.Root = 1
			compiled := mustCompile(t, p, call)

			fromHost, _ := traffic(t, compiled, hostOf)
			fromRack, _ := traffic(t, compiled, rackOf)
			ratio := float64(max(fromHost, fromRack)) / float64(bytes) / c.minimum
			if ratio > c.limit {
				t.Errorf("%v of %d MiB of %v sends %.2f times the minimum: %s",
					c.collective, bytes>>20, c.typ, ratio, compiled.Choice.Reason)
			}
		}
	}
}

// nicsOf returns the ID of each rank's NIC.
func nicsOf(q *tuner.Query) (ids []int) {
	for _, nic := range q.NICs {
		ids = append(ids, nic.ID)
	}
	return ids
}

// TestBusiestNIC counts the bytes that the default plans send on hosts with 8 ranks and 8 NICs.
func TestBusiestNIC(t *testing.T) {
	for _, hosts := range []int{2, 4, 16, 128} {
		t.Run(fmt.Sprint(hosts, " hosts"), func(t *testing.T) {
			if hosts > 4 {
				testenv.Long(t)
			}
			if hosts > 16 && testenv.Race {
				t.Skip("too slow with the race detector")
			}

			// The choice must depend neither on the rate of the NICs, which may be unknown, nor on the CPUs.
			const nicsPerHost = 8
			hostOf, rackOf := place(shape{hosts: hosts, localSize: nicsPerHost}, "consecutive")
			var planners []*Planner
			for _, rate := range []float64{0, 25, 400} {
				for _, cores := range []int{2, 112} {
					cfg := placed(hostOf, rackOf)
					cfg.Profile.Cores = cores
					cfg.Query.NICs = tuner.Rails(cfg.Query.Hosts, nicsPerHost, rate)
					planners = append(planners, New(cfg))
				}
			}
			checkBusiestNIC(t, planners)
		})
	}
}

// checkBusiestNIC checks the plans of the first planner, and that the others select the same ones.
func checkBusiestNIC(t *testing.T, planners []*Planner) {
	const bytes = 256 << 20
	nics := nicsOf(&planners[0].cfg.Query)

	// With 8 NICs, each carries an eighth of the data in a ReduceScatter or an AllGather, and an AllReduce
	// consists of both. Half types double the share of the ReduceScatter.
	for _, c := range []struct {
		collective schedule.Collective
		typ        reduce.Type
		limit      float64 // as a fraction of bytes
	}{
		{schedule.AllReduce, f32, 0.26},
		{schedule.AllReduce, reduce.BF16, 0.39},
		{schedule.ReduceScatter, f32, 0.13},
		{schedule.ReduceScatter, f16, 0.26},
		{schedule.AllGather, f32, 0.13},
		{schedule.Broadcast, f32, 0.13},
		{schedule.Reduce, f32, 0.13},
	} {
		call := callOfSize(c.collective, c.typ, len(nics), bytes)
		call.Root = 9 // the second rank of the second host
		compiled := mustCompile(t, planners[0], call)
		for _, p := range planners[1:] {
			assert.Equal(t, compiled.Choice.Algorithm, mustCompile(t, p, call).Choice.Algorithm, "%v of %v", c.collective, c.typ)
		}

		sent, received := traffic(t, compiled, nics)
		share := float64(max(sent, received)) / bytes
		t.Logf("%v of %v: %.3f N", c.collective, c.typ, share)
		assert.LessOrEqual(t, share, c.limit, compiled.Choice.Reason)
	}
}

// railCluster returns a planner for hosts with 8 ranks and 8 NICs, less the given ranks.
func railCluster(hosts int, lost ...int) *Planner {
	const rails = 8
	var hostOf []int
	var nics []tuner.NIC
	for rank := range hosts * rails {
		if slices.Contains(lost, rank) {
			continue
		}
		nic := tuner.NewNIC(len(nics), 400)
		nic.Rail = rank % rails
		nics = append(nics, nic)
		hostOf = append(hostOf, rank/rails)
	}

	cfg := placed(hostOf, make([]int, len(hostOf)))
	cfg.Profile.Cores = 112
	cfg.Query.NICs = nics
	return New(cfg)
}

// TestBusiestNICAfterLoss checks that the loss of a rank adds at most a quarter to the bytes of the
// busiest NIC, and that the messages between hosts stay on their rails.
func TestBusiestNICAfterLoss(t *testing.T) {
	for _, hosts := range []int{2, 3, 16, 160} {
		if hosts > 3 && (testing.Short() || testenv.Race) {
			continue
		}
		healthy, shrunk := railCluster(hosts), railCluster(hosts, 11)
		busiest := func(p *Planner, c schedule.Collective, typ reduce.Type) (int64, *CompiledCall) {
			call := callOfSize(c, typ, p.cfg.Query.Ranks, 256<<20)
			compiled := mustCompile(t, p, call)
			key := &templateKey{typ: typ, collective: c, bytes: 256 << 20, op: call.Op}
			q := p.query(key, p.wireType(key))
			return q.Network.Traffic(&q, compiled.Choice.Algorithm, 0), compiled // see TestTunerCountsMatchPlans
		}

		for _, c := range []schedule.Collective{
			schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather, schedule.Broadcast, schedule.Reduce,
		} {
			for _, typ := range []reduce.Type{f32, reduce.BF16} {
				before, _ := busiest(healthy, c, typ)
				after, compiled := busiest(shrunk, c, typ)
				ratio := float64(after) / float64(before)
				t.Logf("%d hosts, %v of %v: %.2f", hosts, c, typ, ratio)
				assert.LessOrEqual(t, ratio, 1.25, "%d hosts, %v of %v: %s", hosts, c, typ, compiled.Choice.Reason)

				if hosts <= 3 {
					assertStaysOnRails(t, compiled, shrunk.cfg.Query.NICs)
				}
			}
		}
	}
}

func assertStaysOnRails(t *testing.T, compiled *CompiledCall, nics []tuner.NIC) {
	for rank, nic := range nics {
		p, err := program.Compile(compiled.Job.Program.Schedule, rank)
		require.NoError(t, err)
		for _, peer := range p.Peers {
			assert.Equal(t, nic.Rail, nics[peer].Rail, "%v: ranks %d and %d are connected", compiled.Call.Collective, rank, peer)
		}
	}
}

// TestTunerCountsMatchPlans checks the tuner's byte counts for every algorithm on random placements.
func TestTunerCountsMatchPlans(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	for i := range 12 {
		consecutive := i%2 == 0
		mayShareMemory := i%3 > 0
		cfg, rackOf := randomCluster(rnd, consecutive)
		cfg.Query.Shared = cfg.Query.Shared && mayShareMemory
		ranks := cfg.Query.Ranks

		p := New(cfg)
		for _, collective := range schedule.Collectives() {
			for _, algorithm := range tuner.Algorithms() {
				p.cfg.Algorithms = tuner.Selection{collective: algorithm}
				clear(p.templates)
				clear(p.recent[:]) // they hold the previous algorithm

				// Max stays in float16. Sum widens the partial results, and a prescaled Sum also the inputs.
				for _, op := range []reduce.Op{reduce.Max, reduce.Sum, reduce.Sum.Prescale(2)} {
					call := callOfSize(collective, f16, ranks, 16<<20)
					call.Op = op
					call.Root = rnd.IntN(ranks)
					checkTunerCounts(t, p, &call, algorithm, rackOf)
				}
			}
		}
	}
}

// randomCluster returns 2 to 6 hosts of uneven size in two racks, and the rack of each rank. The ranks
// of a host share its NICs at random.
func randomCluster(rnd *rand.Rand, consecutive bool) (cfg Config, rackOf []int) {
	hosts := 2 + rnd.IntN(5)
	hostOf := rnd.Perm(hosts) // every host has at least one rank
	shuffled := rnd.Perm(hosts)
	for range rnd.IntN(8) {
		hostOf = append(hostOf, rnd.IntN(hosts))
	}
	if consecutive {
		slices.Sort(hostOf)
	}
	for _, host := range hostOf {
		rackOf = append(rackOf, shuffled[host]%2)
	}

	cfg = placed(hostOf, rackOf)
	for _, host := range hostOf {
		local := cfg.Hosts[host]
		rail := rnd.IntN(len(local))
		cfg.Query.NICs = append(cfg.Query.NICs, tuner.NIC{ID: local[rail], Rail: rail})
	}
	return cfg, rackOf
}

// checkTunerCounts compares the tuner's count for the busiest NIC and rack with the compiled programs,
// unless the algorithm that p is configured for cannot run call.
func checkTunerCounts(t *testing.T, p *Planner, call *Call, algorithm string, rackOf []int) {
	compiled, err := compile(p, *call)
	if err != nil {
		require.ErrorIs(t, err, transport.ErrNotSupported)
		return
	}

	q := exactQuery(p, call, compiled)
	for level, domainOf := range [][]int{nicsOf(&q), rackOf} {
		sent, received := traffic(t, compiled, domainOf)
		assert.InEpsilon(t, max(sent, received), q.Network.Traffic(&q, algorithm, level), 0.001,
			"%v %s %v, root %d, domains %v", call.Collective, algorithm, call.Op, call.Root, domainOf)
	}
}

// exactQuery returns the query for the exact size of a call, instead of its size class.
func exactQuery(p *Planner, call *Call, compiled *CompiledCall) tuner.Query {
	layout := &compiled.Job.Layout
	key := templateKey{
		typ:        call.Type,
		collective: call.Collective,
		root:       layout.Root,
		bytes:      layout.TotalLen(),
	}
	_, key.prescaled = call.Op.Factor()
	key.op = call.Op.Unscaled()
	return p.query(&key, p.wireType(&key))
}
