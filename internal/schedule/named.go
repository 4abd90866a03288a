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
	// partial says that sums of some contributions travel, and are added to elsewhere; else only contributions and results do.
	partial bool
}

// algorithms are all algorithms, by collective and name.
var algorithms = map[Collective]map[string]algorithm{
	AllReduce: {
		"ring":                      {version: 1, steps: ringSteps, partial: true},
		"chain":                     {version: 1, steps: chainSteps, chunks: chainChunkCount, partial: true},
		"flat":                      {version: 1, steps: flatSteps, chunks: oneChunk},
		"pairwise":                  {version: 1, steps: pairwiseSteps},
		"recursive-doubling":        {version: 1, steps: recursiveDoublingSteps, chunks: oneChunk, partial: true},
		"double-tree":               {version: 1, steps: doubleTreeSteps, chunks: twoChunks, partial: true},
		"halving-doubling":          {version: 1, steps: halvingDoublingSteps, chunks: halvingChunks, partial: true},
		"direct":                    {version: 1, steps: directSteps},
		"direct-pull":               {version: 1, steps: directPullSteps},
		"hierarchical":              {version: 1, steps: hierarchicalSteps, chunks: hostRingChunks, prepare: checkHosts, partial: true},
		"hierarchical-pull":         {version: 1, steps: hierarchicalPullSteps, chunks: hostRingChunks, prepare: checkHosts, partial: true},
		"hierarchical-ordered":      {version: 1, steps: hierarchicalOrderedSteps, chunks: shardCount, prepare: checkConsecutiveHosts, partial: true},
		"hierarchical-ordered-pull": {version: 1, steps: hierarchicalOrderedPullSteps, chunks: shardCount, prepare: checkConsecutiveHosts, partial: true},
	},
	ReduceScatter: {
		"ring":     {version: 1, steps: ringReduceScatterSteps, partial: true},
		"chain":    {version: 1, steps: chainReduceScatterSteps, partial: true},
		"flat":     {version: 1, steps: flatReduceScatterSteps},
		"pairwise": {version: 1, steps: flatReduceScatterSteps},
		"direct":   {version: 1, steps: directReduceScatterSteps},
	},
	AllGather: {
		"ring":     {version: 1, steps: ringAllGatherSteps},
		"bruck":    {version: 1, steps: bruckSteps},
		"flat":     {version: 1, steps: flatAllGatherSteps},
		"pairwise": {version: 1, steps: flatAllGatherSteps},
		"direct":   {version: 1, steps: directAllGatherSteps},
	},
	Broadcast: {
		"flat":              {version: 1, steps: flatBroadcastSteps, chunks: oneChunk},
		"binomial":          {version: 1, steps: binomialBroadcastSteps, chunks: oneChunk},
		"scatter-allgather": {version: 1, steps: scatterAllGatherSteps},
		"double-tree":       {version: 1, steps: doubleTreeBroadcastSteps, chunks: twoChunks},
		"direct":            {version: 1, steps: directBroadcastSteps, chunks: oneChunk},
	},
	Reduce: {
		"ring":        {version: 1, steps: ringReduceSteps, partial: true},
		"chain":       {version: 1, steps: chainReduceSteps, chunks: chainChunkCount, partial: true},
		"flat":        {version: 1, steps: flatReduceSteps, chunks: oneChunk},
		"pairwise":    {version: 1, steps: pairwiseReduceSteps},
		"binomial":    {version: 1, steps: binomialReduceSteps, chunks: oneChunk, partial: true},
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
		"flat":     {version: 1, steps: pairwiseAllToAllSteps, chunks: chunkPerPair},
		"pairwise": {version: 1, steps: pairwiseAllToAllSteps, chunks: chunkPerPair},
		"direct":   {version: 1, steps: directAllToAllSteps, chunks: chunkPerPair},
	},
	Scan: {
		"flat":  {version: 1, steps: flatScanSteps, chunks: oneChunk},
		"chain": {version: 1, steps: chainScanSteps, chunks: chainChunkCount, partial: true},
	},
}

// SendsPartialResults is [Rule.SumsTravel] for plans of that many ranks by the name of their algorithm.
func SendsPartialResults(c Collective, name string, ranks int) bool {
	return algorithms[c][name].partial && ranks > 2
}

func oneChunk(*Shape) int { return 1 }

// Lookup returns the rule of a collective by the name of its algorithm, one of [Names]. It fails
// when there is none of that name, or none for s.
func Lookup(c Collective, name string, s Shape) (*Schedule, error) {
	a, ok := algorithms[c][name]
	if !ok {
		return nil, fmt.Errorf("schedule: there is no %v algorithm %q", c, name)
	}
	r := &Schedule{Collective: c, Name: name, Shape: s, Chunks: s.Ranks, algorithm: a}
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
	if c.traits().prefix {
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
func Names(c Collective) []string { return slices.Sorted(maps.Keys(algorithms[c])) }

// planOf writes out the plan of n ranks by that name. It panics when there is none.
func planOf(c Collective, name string, n, root int) Plan {
	r, err := Lookup(c, name, Shape{Ranks: n, Root: root})
	if err != nil {
		//nolint:forbidigo // an invalid rank count is a programmer error
		panic(err.Error())
	}
	return r.Plan()
}

// planFor writes out the plan for hosts by that name.
func planFor(name string, hosts [][]int) (Plan, error) {
	r, err := Lookup(AllReduce, name, Shape{Hosts: hosts})
	if err != nil {
		return Plan{}, err
	}
	return r.Plan(), nil
}
