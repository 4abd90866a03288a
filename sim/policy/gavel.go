package policy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"gonum.org/v1/gonum/floats"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/internal/allocate"
)

var gavel = Row{Name: "gavel", About: "each job gets the part of the time on each type of GPU that a linear program finds for it",
	Source: "D. Narayanan and others, Heterogeneity-Aware Cluster Scheduling Policies for Deep Learning Workloads, 2020",
	Options: []Option{{"objective", "fairness", "fairness, for who gets the least; ftf, for whose end is delayed the most; makespan; or throughput"},
		{"throughputs", "", "a file with speeds of models by type of GPU, like the authors' simulation_throughputs.json; without it, types are alike"},
		{"round", "6m", "how often it looks"}},
	Make: func(s *Setup) sim.Scheduler {
		g := &timeshare{round: s.Span("round"), solve: objectives[s.Text("objective")], jobs: map[*sim.Active]*entitled{}}
		if g.solve == nil {
			s.wrong("objective", "fairness, ftf, makespan or throughput")
		}
		for _, n := range s.Cluster.Nodes {
			if !slices.Contains(g.types, n.Type) {
				g.types = append(g.types, n.Type)
			}
		}
		if file := s.Text("throughputs"); file != "" {
			g.rates = s.rates(file, g.types)
		}
		return &Policy{Order: Order{"least of its share", g.sort}, Preemption: Preemption{Everyone.Name, g.run}, Wake: Rounds(g.round)}
	}}

// objectives are Gavel's.
var objectives = map[string]func(*allocate.Problem) (allocate.Shares, float64, error){
	"fairness":   (*allocate.Problem).Fairness,
	"ftf":        (*allocate.Problem).FinishTime,
	"makespan":   (*allocate.Problem).Makespan,
	"throughput": (*allocate.Problem).Throughput,
}

// rates reads a table that has to know the types.
func (s *Setup) rates(file string, types []string) allocate.Rates {
	rates, err := allocate.ReadRates(file)
	if err != nil {
		s.wrong("throughputs", "a table of speeds: "+err.Error())
		return nil
	}
	for _, t := range types {
		if rates[t] == nil {
			s.wrong("throughputs", fmt.Sprintf("a table that has GPUs of type %q, as the cluster does", t))
		}
	}
	return rates
}

// patience is for how long shares stay as they are, though jobs come and end.
const patience = 32 * time.Minute

// timeshare is Gavel's order. Lists by type are in the order of types.
type timeshare struct {
	solve func(*allocate.Problem) (allocate.Shares, float64, error)
	rates allocate.Rates // nil: all types are alike
	round sim.Time
	types []string

	jobs  map[*sim.Active]*entitled
	since sim.Time  // when the shares were found
	gpus  []float64 // by type, at that time
	known int       // jobs, at that time
	last  sim.Time  // when time was counted
}

// entitled is what is known of a job. Times are in seconds.
type entitled struct {
	speeds []float64 // by type, of the fastest one; 0: the job cannot run there
	share  []float64 // of the time, by type; nil: the job came later
	ran    []float64 // by type, since the shares were found, and half a round, so that it is never 0
	owed   []float64 // by type, of earlier shares
	left   float64   // work, when the shares were found
	equal  float64   // speed with an equal part of the cluster
	alone  float64   // how long the job would have taken with that until then
}

func (g *timeshare) sort(v *sim.View, jobs []*sim.Active) []Claim {
	slices.SortFunc(jobs, earlier)
	maps.DeleteFunc(g.jobs, func(a *sim.Active, _ *entitled) bool { return a.Ended })
	stale := len(jobs) != g.known
	for _, a := range jobs {
		if g.jobs[a] == nil {
			g.jobs[a] = g.enter(a)
		}
		stale = stale || g.jobs[a].share == nil
	}
	gpus := g.count(v, jobs)
	if stale = stale || !slices.Equal(gpus, g.gpus); stale && (g.gpus == nil || v.Now()-g.since >= patience) {
		g.find(v, jobs, gpus)
	}
	return g.claims(jobs, gpus)
}

// count adds the time since the last look to the jobs that ran. It returns how many GPUs the jobs can have, by type.
func (g *timeshare) count(v *sim.View, jobs []*sim.Active) []float64 {
	gpus := make([]float64, len(g.types))
	for n := range v.Cluster().Nodes {
		gpus[g.typeOf(v, n)] += float64(v.Has(n))
	}
	for _, a := range jobs {
		if !a.Waits() {
			g.jobs[a].ran[g.typeOf(v, v.Cluster().NodeOf(a.On[0]))] += (v.Now() - max(g.last, a.Since)).Seconds()
		}
	}
	g.last = v.Now()
	return gpus
}

func (g *timeshare) typeOf(v *sim.View, node int) int {
	return slices.Index(g.types, v.Cluster().Nodes[node].Type)
}

// enter looks up how fast a job is. It is as fast everywhere if nobody knows its model.
func (g *timeshare) enter(a *sim.Active) *entitled {
	n := len(g.types)
	e := &entitled{speeds: make([]float64, n), ran: slices.Repeat([]float64{g.round.Seconds() / 2}, n), owed: make([]float64, n)}
	for t, name := range g.types {
		e.speeds[t] = g.rates[name][allocate.RateKey(a.Model, a.GPUs)]
	}
	fastest := slices.Max(e.speeds)
	for t := range e.speeds {
		if fastest == 0 {
			e.speeds[t] = 1
		} else {
			e.speeds[t] /= fastest
		}
	}
	return e
}

// find finds new shares. They are 0 for jobs that want more GPUs than there are of any type, and for all if the program has no solution.
func (g *timeshare) find(v *sim.View, jobs []*sim.Active, gpus []float64) {
	problem, asked := allocate.Problem{GPUs: gpus}, []*entitled{}
	for _, a := range jobs {
		e := g.jobs[a]
		g.settle(e, (v.Now() - g.since).Seconds(), a.Remaining().Seconds())
		j := allocate.Job{GPUs: float64(a.GPUs), Rates: slices.Clone(e.speeds), Weight: 1, Steps: max(1, e.left), Alone: e.alone,
			Passed: (v.Now() - a.Submit).Seconds()}
		if a.Priority > 0 {
			j.Weight = a.Priority
		}
		for t := range gpus {
			if gpus[t] < j.GPUs {
				j.Rates[t] = 0
			}
		}
		if slices.Max(j.Rates) > 0 {
			problem.Jobs, asked = append(problem.Jobs, j), append(asked, e)
		}
	}
	g.since, g.gpus, g.known = v.Now(), gpus, len(jobs)
	if len(asked) == 0 {
		return
	}
	shares, _, err := g.solve(&problem)
	for i, e := range asked {
		e.equal = problem.EqualRate(&problem.Jobs[i])
		if err == nil {
			e.share = shares[i]
		}
	}
}

// settle writes down what a job had and did with its last share, which lasted for some seconds. left is its work.
func (g *timeshare) settle(e *entitled, lasted, left float64) {
	if e.equal > 0 {
		e.alone += (e.left - left) / e.equal
	}
	for t := range e.share {
		e.owed[t] += e.share[t]*lasted + g.round.Seconds()/2 - e.ran[t]
		e.ran[t] = g.round.Seconds() / 2
	}
	e.left, e.share = left, make([]float64, len(g.types))
}

// claims gives out each type of GPU, the fastest first, to those who had the least of their shares.
func (g *timeshare) claims(jobs []*sim.Active, gpus []float64) (claims []Claim) {
	chosen := map[*sim.Active]bool{}
	for _, t := range g.fastest(jobs) {
		name, left := g.types[t], int(gpus[t])
		if len(g.types) == 1 {
			name = ""
		}
		order := slices.Clone(jobs)
		slices.SortStableFunc(order, func(a, b *sim.Active) int { return g.jobs[b].compare(g.jobs[a], t) })
		for _, a := range order {
			if !chosen[a] && a.GPUs <= left && g.jobs[a].speeds[t] > 0 {
				left -= a.GPUs
				chosen[a] = true
				claims = append(claims, Claim{a, a.GPUs, name})
			}
		}
	}
	slices.SortStableFunc(claims, func(a, b Claim) int { return b.GPUs - a.GPUs })
	for _, a := range jobs {
		if !chosen[a] {
			claims = append(claims, Claim{Active: a})
		}
	}
	return claims
}

// compare is more than 0 if e should have GPUs of type t before f.
func (e *entitled) compare(f *entitled, t int) int {
	if e.share == nil || f.share == nil {
		return boolean(e.share != nil) - boolean(f.share != nil)
	}
	return cmp.Or(cmp.Compare(e.share[t]/e.ran[t], f.share[t]/f.ran[t]), cmp.Compare(e.owed[t], f.owed[t]), cmp.Compare(e.share[t], f.share[t]))
}

// fastest orders the types by how fast all jobs together would be on them.
func (g *timeshare) fastest(jobs []*sim.Active) (types []int) {
	speeds := make([]float64, len(g.types))
	for _, a := range jobs {
		floats.Add(speeds, g.jobs[a].speeds)
	}
	for t := range speeds {
		types = append(types, t)
	}
	slices.SortStableFunc(types, func(a, b int) int { return cmp.Compare(speeds[b], speeds[a]) })
	return types
}

// run has jobs go as fast as the GPUs are that they get.
func (g *timeshare) run(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	decisions := Everyone.Run(p, v, claims)
	for i := range decisions {
		if d := &decisions[i]; d.On != nil {
			d.Share = cmp.Or(d.Share, 1) * g.jobs[d.Job].speeds[g.typeOf(v, v.Cluster().NodeOf(d.On[0]))]
		}
	}
	return decisions
}
