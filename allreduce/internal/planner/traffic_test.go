package planner

import (
	"fmt"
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
		Ranks: len(hostOf), HostsConsecutive: slices.IsSorted(hostOf), Shared: len(cfg.Hosts) < len(hostOf),
		Uplinks: tuner.Uplinks(locations),
	}
	for _, ranks := range cfg.Hosts {
		cfg.Query.Hosts = append(cfg.Query.Hosts, len(ranks))
	}
	return cfg
}

// traffic returns the most bytes that the compiled programs of all ranks send out of one domain, and
// into one. Above 128 ranks it counts every ninth sender, which must then have a domain of its own.
func traffic(t *testing.T, compiled *CompiledCall, domainOf []int) (sent, received int) {
	j := &compiled.Job
	out, in := make([]int, len(domainOf)), make([]int, len(domainOf))
	for rank, from := range domainOf {
		if len(domainOf) > 128 && rank%9 != 0 {
			continue
		}
		p, err := program.Compile(j.Program.Schedule, rank)
		require.NoError(t, err)
		for _, o := range p.Flow.Ops {
			if to := domainOf[o.Peer]; o.Kind == program.Send && to != from && !p.Flow.Out[o.Route].Local {
				bytes := j.OnWire().Layout.Len(p.Chunks[o.Chunk])
				if o.Final {
					bytes = j.Layout.Len(p.Chunks[o.Chunk])
				}
				out[from], in[to] = out[from]+bytes, in[to]+bytes
			}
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

// TestDefaultSendsMinimalBytes compares the bytes that leave the busiest host and rack with the lower
// bound for a host.
func TestDefaultSendsMinimalBytes(t *testing.T) {
	for _, shape := range [][2]int{{2, 1}, {4, 1}, {8, 1}, {2, 2}, {4, 2}, {8, 2}, {2, 4}, {2, 8}, {3, 3}} {
		hosts, ranks := shape[0], shape[0]*shape[1]
		for _, layout := range []string{"consecutive", "round-robin", "two racks", "alternating racks"} {
			hostOf, rackOf := make([]int, ranks), make([]int, ranks)
			for rank := range ranks {
				hostOf[rank] = rank / shape[1]
				switch layout {
				case "round-robin":
					hostOf[rank] = rank % hosts
				case "two racks":
					rackOf[rank] = 2 * hostOf[rank] / hosts
				case "alternating racks":
					rackOf[rank] = hostOf[rank] % 2
				}
			}
			for _, cores := range []int{2, 64} {
				t.Run(fmt.Sprintf("%dx%d/%s/%d cores", hosts, shape[1], layout, cores), func(t *testing.T) {
					cfg := placed(hostOf, rackOf)
					cfg.Profile.Cores = cores
					checkMinimalBytes(t, New(cfg), hostOf, rackOf)
				})
			}
		}
	}
}

func checkMinimalBytes(t *testing.T, p *Planner, hostOf, rackOf []int) {
	remote := 1 - 1/float64(len(p.cfg.Hosts))
	for _, c := range []struct {
		collective     schedule.Collective
		typ            reduce.Type
		minimum, limit float64
	}{
		{schedule.AllReduce, f32, 2 * remote, 1.1},
		{schedule.AllReduce, reduce.BF16, 2 * remote, 1.55},
		{schedule.ReduceScatter, f32, remote, 1.1},
		{schedule.AllGather, f32, remote, 1.1},
		{schedule.Broadcast, f32, 1, 1.1},
	} {
		for _, bytes := range []int{8 << 20, 16 << 20, 1 << 30} {
			call := callOfSize(c.collective, c.typ, len(hostOf), bytes)
			call.Root = 1
			compiled := mustLookup(t, p, call)
			host, _ := traffic(t, compiled, hostOf)
			rack, _ := traffic(t, compiled, rackOf)
			if ratio := float64(max(host, rack)) / float64(bytes) / c.minimum; ratio > c.limit {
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
			hostOf := make([]int, 8*hosts)
			for rank := range hostOf {
				hostOf[rank] = rank / 8
			}
			var planners []*Planner
			for _, rate := range []float64{0, 25, 400} {
				for _, cores := range []int{2, 112} {
					cfg := placed(hostOf, make([]int, len(hostOf)))
					cfg.Profile.Cores, cfg.Query.NICs = cores, tuner.Rails(cfg.Query.Hosts, 8, rate)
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
	for _, c := range []struct {
		collective schedule.Collective
		typ        reduce.Type
		limit      float64
	}{
		{schedule.AllReduce, f32, 0.26},
		{schedule.AllReduce, reduce.BF16, 0.39},
		{schedule.ReduceScatter, f32, 0.13},
		{schedule.ReduceScatter, f16, 0.26},
		{schedule.AllGather, f32, 0.13},
		{schedule.Broadcast, f32, 0.13},
	} {
		call := callOfSize(c.collective, c.typ, len(nics), bytes)
		call.Root = 9
		compiled := mustLookup(t, planners[0], call)
		for _, p := range planners[1:] {
			assert.Equal(t, compiled.Choice.Algorithm, mustLookup(t, p, call).Choice.Algorithm, "%v of %v", c.collective, c.typ)
		}
		sent, received := traffic(t, compiled, nics)
		share := float64(max(sent, received)) / bytes
		t.Logf("%v of %v: %.3f N", c.collective, c.typ, share)
		assert.LessOrEqual(t, share, c.limit, compiled.Choice.Reason)
	}
}

// TestTunerCountsMatchPlans checks the tuner's byte counts for every algorithm on random placements.
func TestTunerCountsMatchPlans(t *testing.T) {
	rnd := testenv.Rand(t)
	for i := range 12 {
		hosts := 2 + rnd.IntN(5)
		hostOf, racks := rnd.Perm(hosts), rnd.Perm(hosts)
		for range rnd.IntN(8) {
			hostOf = append(hostOf, rnd.IntN(hosts))
		}
		if i%2 == 0 {
			slices.Sort(hostOf)
		}
		var rackOf []int
		for _, host := range hostOf {
			rackOf = append(rackOf, racks[host]%2)
		}
		cfg := placed(hostOf, rackOf)
		cfg.Query.Shared = cfg.Query.Shared && i%3 > 0
		for _, host := range hostOf {
			local := cfg.Hosts[host]
			cfg.Query.NICs = append(cfg.Query.NICs, tuner.NIC{ID: local[rnd.IntN(len(local))]})
		}
		p := New(cfg)
		for _, collective := range schedule.Collectives() {
			for _, algorithm := range tuner.Algorithms() {
				p.cfg.Algorithms = tuner.Selection{collective: algorithm}
				clear(p.templates)
				for _, op := range []reduce.Op{reduce.Max, reduce.Sum, reduce.Sum.Prescale(2)} {
					call := callOfSize(collective, f16, len(hostOf), 16<<20)
					call.Op, call.Root = op, rnd.IntN(len(hostOf))
					compiled, err := p.Compile(&call)
					if err != nil {
						require.ErrorIs(t, err, transport.ErrNotSupported)
						continue
					}
					layout := &compiled.Job.Layout
					key := templateKey{typ: call.Type, collective: call.Collective, root: layout.Root, bytes: layout.TotalLen()}
					_, key.prescaled = call.Op.Factor()
					q := p.query(&key, call.Op)
					for level, domainOf := range [][]int{nicsOf(&q), rackOf} {
						sent, received := traffic(t, compiled, domainOf)
						assert.InEpsilon(t, max(sent, received), q.Network.Traffic(&q, algorithm, level), 0.001,
							"%v %s %v, root %d, domains %v", collective, algorithm, op, call.Root, domainOf)
					}
				}
			}
		}
	}
}
