package schedule

import (
	"fmt"
	"iter"
	"slices"
)

// Hierarchical returns the AllReduce of ranks on several hosts, where those of one
// host share memory. hosts lists the ranks of each, ascending. The message is cut
// into shares, as many as the largest host has ranks; on every host each share is
// one rank's, so all network cards work. A rank sums its share over its host's
// memory, the ranks of all hosts that have the share pass it around a ring, and
// each puts the result into its host's memory.
//
// The order of additions depends on the hosts. See [HierarchicalOrdered] for one
// that does not.
func Hierarchical(hosts [][]int) (Plan, error) { return planFor("hierarchical", hosts) }

// HierarchicalPull is Hierarchical, but ranks read each other's results instead of writing
// them.
func HierarchicalPull(hosts [][]int) (Plan, error) { return planFor("hierarchical-pull", hosts) }

func hierarchicalSteps(r int, s *Shape) []Step { return ringsOfHosts(r, s, false) }

func hierarchicalPullSteps(r int, s *Shape) []Step { return ringsOfHosts(r, s, true) }

func ringsOfHosts(r int, s *Shape, pull bool) []Step {
	p, n := positionOf(r, s), len(s.Hosts)
	steps := p.appendBarrier(nil, 0)
	if len(p.local) > 1 {
		for shard := range p.owned() {
			steps = appendReduce(steps, Load, p.local, shard*n, shard*n+n)
		}
	}
	for shard := range p.owned() {
		for _, step := range ringSteps(p.host, &Shape{Ranks: n}) {
			if step.Lo, step.Hi = step.Lo+shard*n, step.Hi+shard*n; step.Op != Finish {
				step.Peer = p.owner(step.Peer, shard)
			}
			steps = append(steps, step)
		}
	}
	return p.appendResults(steps, n, pull)
}

func hostRingChunks(s *Shape) int { return shardCount(s) * len(s.Hosts) }

// HierarchicalOrdered is Hierarchical with contributions added in rank order, from
// left to right: each share goes from host to host as in a chain, and every host's
// owner adds its ranks in order. It fails unless the ranks of each host follow one
// another. With two hosts each direction of the link between them carries the
// message once, which is the least there is; with more, almost twice that.
func HierarchicalOrdered(hosts [][]int) (Plan, error) { return planFor("hierarchical-ordered", hosts) }

// HierarchicalOrderedPull is HierarchicalOrdered, but ranks read each other's results instead
// of writing them.
func HierarchicalOrderedPull(hosts [][]int) (Plan, error) {
	return planFor("hierarchical-ordered-pull", hosts)
}

func hierarchicalOrderedSteps(r int, s *Shape) []Step { return chainsOfHosts(r, s, false) }

func hierarchicalOrderedPullSteps(r int, s *Shape) []Step { return chainsOfHosts(r, s, true) }

func chainsOfHosts(r int, s *Shape, pull bool) []Step {
	p := positionOf(r, s)
	steps := p.appendBarrier(nil, 0)
	for shard := range p.owned() {
		steps = p.appendLink(steps, shard)
	}
	return p.appendResults(steps, 1, pull)
}

// hostPosition is a rank's among the hosts.
type hostPosition struct {
	*Shape
	rank, host, index int
	local             []int // the ranks of its host
	shards            int   // of the message: as many as the largest host has ranks
}

func positionOf(r int, s *Shape) hostPosition {
	i := slices.IndexFunc(s.Hosts, func(ranks []int) bool { return slices.Contains(ranks, r) }) // there is one: the hosts were checked
	return hostPosition{s, r, i, slices.Index(s.Hosts[i], r), s.Hosts[i], shardCount(s)}
}

func shardCount(s *Shape) (n int) {
	for _, ranks := range s.Hosts {
		n = max(n, len(ranks))
	}
	return n
}

// owner is the rank that has a share on host i.
func (p *hostPosition) owner(i, shard int) int { return p.Hosts[i][shard%len(p.Hosts[i])] }

// owned yields the shares that the rank has on its host.
func (p *hostPosition) owned() iter.Seq[int] {
	return func(yield func(int) bool) {
		for shard := p.index; shard < p.shards && yield(shard); shard += len(p.local) {
		}
	}
}

// appendBarrier appends the steps by which the ranks of the host meet with signal k.
func (p *hostPosition) appendBarrier(steps []Step, k int) []Step {
	if len(p.local) == 1 {
		return steps
	}
	return appendBarrier(steps, p.local, p.index, k)
}

// appendLink appends what the rank does for its share in the chain of hosts.
func (p *hostPosition) appendLink(steps []Step, shard int) []Step {
	i, last := p.host, len(p.Hosts)-1
	one := func(op Op, host int) Step { return Step{op, p.owner(host, shard), shard, shard + 1} }
	first := Load
	if i > 0 {
		steps = append(steps, one(RecvLoad, i-1))
		first = Fold
	}
	steps = appendReduce(steps, first, p.local, shard, shard+1)
	if i == last {
		if steps = append(steps, Step{Finish, -1, shard, shard + 1}); i > 0 {
			steps = append(steps, one(Send, 0))
		}
		return steps
	}
	steps = append(steps, one(Send, i+1), one(Recv, (i+last)%(last+1)))
	if i < last-1 {
		steps = append(steps, one(Send, i+1))
	}
	return steps
}

// appendResults appends the way of each share, of that many chunks, from its owner into the
// memory of the host's other ranks, who fetch it if pull is set.
func (p *hostPosition) appendResults(steps []Step, chunks int, pull bool) []Step {
	if !pull {
		for shard := range p.owned() {
			for _, r := range p.local {
				if r != p.rank {
					steps = append(steps, Step{Put, r, shard * chunks, (shard + 1) * chunks})
				}
			}
		}
		return p.appendBarrier(steps, 1)
	}
	steps = p.appendBarrier(steps, 1) // when all shares are complete
	for shard := range p.shards {
		if owner := p.owner(p.host, shard); owner != p.rank {
			steps = append(steps, Step{Copy, owner, shard * chunks, (shard + 1) * chunks})
		}
	}
	return p.appendBarrier(steps, 2)
}

// checkHosts fails unless the hosts have each rank once, in ascending order.
func checkHosts(s *Shape) error {
	ranks := 0
	for _, host := range s.Hosts {
		if len(host) == 0 || !slices.IsSorted(host) {
			return fmt.Errorf("schedule: %v is no ascending list of a host's ranks", host)
		}
		ranks += len(host)
	}
	seen := make([]bool, ranks)
	for _, host := range s.Hosts {
		for _, r := range host {
			if r < 0 || r >= ranks || seen[r] {
				return fmt.Errorf("schedule: the hosts do not have each rank from 0 to %d once: %d is one too many", ranks-1, r)
			}
			seen[r] = true
		}
	}
	if ranks == 0 || s.Ranks != 0 && s.Ranks != ranks {
		return fmt.Errorf("schedule: the hosts have %d ranks, not %d", ranks, s.Ranks)
	}
	s.Ranks = ranks
	return nil
}

// checkConsecutiveHosts puts the hosts into the order of their ranks, which must follow one another.
func checkConsecutiveHosts(s *Shape) error {
	if err := checkHosts(s); err != nil {
		return err
	}
	s.Hosts = slices.Clone(s.Hosts)
	slices.SortFunc(s.Hosts, func(a, b []int) int { return a[0] - b[0] })
	for _, ranks := range s.Hosts {
		if ranks[len(ranks)-1]-ranks[0] != len(ranks)-1 {
			return fmt.Errorf("schedule: the ranks %v of a host do not follow one another, so they cannot be added in order", ranks)
		}
	}
	return nil
}
