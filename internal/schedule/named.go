package schedule

import (
	"fmt"
	"maps"
	"slices"
)

// Shape is what a plan depends on beside its collective and algorithm.
type Shape struct {
	Ranks int
	Root  int     // of a collective that is Rooted
	Hosts [][]int // the ranks of each host, for hierarchical plans; nil for others
	// Order is the order of the ranks, as for [Permute]; nil: by rank.
	Order []int
}

// algorithm makes the steps of any rank from the shape alone.
type algorithm struct {
	// version is another whenever the steps are: ranks that run the same version of an algorithm
	// fit together. TestVersions watches over it.
	version int
	steps   func(rank int, s *Shape) []Step
	chunks  func(s *Shape) int   // nil: as many as there are ranks
	prepare func(s *Shape) error // says what is wrong with the hosts; nil: the algorithm needs none
	// sums says that sums of some contributions travel, and are added to elsewhere; else only contributions and results do.
	sums bool
}

// named are all algorithms, by collective and name.
var named = map[Collective]map[string]algorithm{
	AllReduce: {
		"ring":                      {version: 1, steps: ringSteps, sums: true},
		"chain":                     {version: 1, steps: chainSteps, chunks: fewChunks, sums: true},
		"flat":                      {version: 1, steps: flatSteps, chunks: oneChunk},
		"exchange":                  {version: 1, steps: exchangeSteps},
		"doubling":                  {version: 1, steps: doublingSteps, chunks: oneChunk, sums: true},
		"trees":                     {version: 1, steps: treesSteps, chunks: twoChunks, sums: true},
		"halving":                   {version: 1, steps: halvingSteps, chunks: halvingChunks, sums: true},
		"direct":                    {version: 1, steps: directSteps},
		"direct-pull":               {version: 1, steps: directPullSteps},
		"hierarchical":              {version: 1, steps: hierarchicalSteps, chunks: hostRings, prepare: anyHosts, sums: true},
		"hierarchical-pull":         {version: 1, steps: hierarchicalPullSteps, chunks: hostRings, prepare: anyHosts, sums: true},
		"hierarchical-ordered":      {version: 1, steps: hierarchicalOrderedSteps, chunks: hostShares, prepare: orderedHosts, sums: true},
		"hierarchical-ordered-pull": {version: 1, steps: hierarchicalOrderedPullSteps, chunks: hostShares, prepare: orderedHosts, sums: true},
	},
	ReduceScatter: {
		"ring":     {version: 1, steps: ringReduceScatterSteps, sums: true},
		"chain":    {version: 1, steps: chainReduceScatterSteps, sums: true},
		"flat":     {version: 1, steps: flatReduceScatterSteps},
		"exchange": {version: 1, steps: flatReduceScatterSteps},
		"direct":   {version: 1, steps: directReduceScatterSteps},
	},
	AllGather: {
		"ring":     {version: 1, steps: ringAllGatherSteps},
		"bruck":    {version: 1, steps: bruckSteps},
		"flat":     {version: 1, steps: flatAllGatherSteps},
		"exchange": {version: 1, steps: flatAllGatherSteps},
		"direct":   {version: 1, steps: directAllGatherSteps},
	},
	Broadcast: {
		"flat":     {version: 1, steps: flatBroadcastSteps, chunks: oneChunk},
		"binomial": {version: 1, steps: binomialSteps, chunks: oneChunk},
		"scatter":  {version: 1, steps: scatterSteps},
		"trees":    {version: 1, steps: treesBroadcastSteps, chunks: twoChunks},
		"direct":   {version: 1, steps: directBroadcastSteps, chunks: oneChunk},
	},
	Reduce: {
		"ring":        {version: 1, steps: ringToRootSteps, sums: true},
		"chain":       {version: 1, steps: chainToRootSteps, chunks: fewChunks, sums: true},
		"flat":        {version: 1, steps: flatReduceSteps, chunks: oneChunk},
		"exchange":    {version: 1, steps: exchangeToRootSteps},
		"binomial":    {version: 1, steps: binomialReduceSteps, chunks: oneChunk, sums: true},
		"direct":      {version: 1, steps: directReduceSteps},
		"direct-pull": {version: 1, steps: directReducePullSteps},
	},
	Gather: {
		"flat":     {version: 1, steps: flatGatherSteps},
		"binomial": {version: 1, steps: binomialGatherSteps},
		"direct":   {version: 1, steps: directGatherSteps},
	},
	Scatter: {
		"flat":     {version: 1, steps: flatScatterSteps},
		"binomial": {version: 1, steps: binomialScatterSteps},
		"direct":   {version: 1, steps: directScatterSteps},
	},
	AllToAll: {
		"flat":     {version: 1, steps: exchangeAllToAllSteps, chunks: squared},
		"exchange": {version: 1, steps: exchangeAllToAllSteps, chunks: squared},
		"direct":   {version: 1, steps: directAllToAllSteps, chunks: squared},
	},
	Scan: {
		"flat":  {version: 1, steps: flatScanSteps, chunks: oneChunk},
		"chain": {version: 1, steps: chainScanSteps, chunks: fewChunks, sums: true},
	},
}

// SumsTravel is [Rule.SumsTravel] for plans of that many ranks by the name of their algorithm.
func SumsTravel(c Collective, name string, ranks int) bool { return named[c][name].sums && ranks > 2 }

func oneChunk(*Shape) int { return 1 }

// Named returns the rule of a collective by the name of its algorithm, one of [Names]. It fails
// when there is none of that name, or none for s.
func Named(c Collective, name string, s Shape) (*Rule, error) {
	a, ok := named[c][name]
	if !ok {
		return nil, fmt.Errorf("schedule: there is no %v algorithm %q", c, name)
	}
	r := &Rule{Collective: c, Name: name, Shape: s, Chunks: s.Ranks, algorithm: a}
	if a.prepare == nil {
		r.Hosts = nil
	} else if err := a.prepare(&r.Shape); err != nil {
		return nil, err
	}
	if r.Ranks < 1 || c.Rooted() && (r.Root < 0 || r.Root >= r.Ranks) {
		return nil, fmt.Errorf("schedule: a plan for %d ranks with root %d", r.Ranks, r.Root)
	}
	if !c.Rooted() {
		r.Root = 0
	}
	if c.row().prefix {
		r.Order = nil // each rank has a place of its own
	}
	if r.Order != nil {
		if err := CheckOrder(r.Order, r.Ranks); err != nil {
			return nil, err
		}
	}
	if a.chunks != nil {
		r.Chunks = a.chunks(&r.Shape)
	}
	r.mixed = len(r.Hosts) > 1 && len(r.Hosts) < r.Ranks
	return r, nil
}

// Names lists the algorithms of a collective, sorted.
func Names(c Collective) []string { return slices.Sorted(maps.Keys(named[c])) }

// planOf writes out the plan of n ranks by that name. It panics when there is none.
func planOf(c Collective, name string, n, root int) Plan {
	r, err := Named(c, name, Shape{Ranks: n, Root: root})
	if err != nil {
		panic(err.Error())
	}
	return r.Plan()
}

// planFor writes out the plan for hosts by that name.
func planFor(name string, hosts [][]int) (Plan, error) {
	r, err := Named(AllReduce, name, Shape{Hosts: hosts})
	if err != nil {
		return Plan{}, err
	}
	return r.Plan(), nil
}
