package schedule

import (
	"cmp"
	"maps"
	"slices"
)

// A Sharding assigns the shards of a hierarchical plan to ranks. Each shard has one owner per host,
// and only its owners send it between hosts.
//
// All data passes through every host, so the ranks of the smallest host have the most to do. The number of
// shards is therefore a multiple of that host's size, and its ranks own equally many. A rank of a larger host
// may then own no shard, and is called a spare rank. For two hosts with four rails, one of which has lost the
// rank on rail 1, the owners are:
//
//	                        shard 0   shard 1   shard 2   spare
//	rail                    0         2         3         1
//	host with 0, 1, 2, 3    0         2         3         1
//	host with 4, 5, 6       4         5         6
type Sharding struct {
	Owners [][]int // by host, in the order of Shape.Hosts, and then by shard
	Spares [][]int // by host: the ranks that own no shard, ascending
}

// Shards returns the number of shards.
func (sh *Sharding) Shards() int { return len(sh.Owners[0]) }

// HomeShard returns the shard that contains the block of a rank on the given host. It returns -1 for
// a spare rank, whose block is divided among all shards.
func (sh *Sharding) HomeShard(host, rank int) int { return slices.Index(sh.Owners[host], rank) }

// holder returns the rank of the given host whose block travels on the nth ring of shard, or noRank if there is
// none. Ring 0 carries the blocks of the shard's owners. Ring n > 0 carries a part of the block of each host's
// nth spare rank.
func (sh *Sharding) holder(host, shard, n int) int {
	owner := sh.Owners[host][shard]
	switch {
	case n == 0 && sh.HomeShard(host, owner) == shard: // otherwise it owns several shards, and its block is in another
		return owner
	case n > 0 && n <= len(sh.Spares[host]):
		return sh.Spares[host][n-1]
	}
	return noRank
}

// NewSharding returns the sharding of s.Hosts. It gives a shard owners on the same rail wherever the
// hosts allow that. The owners do not depend on the order of the hosts.
func NewSharding(s *Shape) *Sharding {
	roles := make([][]railRole, len(s.Hosts))
	for host, ranks := range s.Hosts {
		roles[host] = railRolesOf(ranks, s.Rails)
	}
	preferred := commonestRoles(roles)[:shardCount(s.Hosts)]

	sh := &Sharding{}
	for host, ranks := range s.Hosts {
		owners, spares := assignShards(ranks, roles[host], preferred)
		sh.Owners = append(sh.Owners, owners)
		sh.Spares = append(sh.Spares, spares)
	}
	return sh
}

// maxScratchChunks limits the partial results that one rank of a hierarchical plan may have to hold.
const maxScratchChunks = 256

// shardCount returns the number of shards. More shards let more ranks of the large hosts share the work. But
// each rank of the smallest host then owns several shards, and needs scratch memory for them in proportion to
// the number of hosts. shardCount returns the most shards that stay within maxScratchChunks.
func shardCount(hosts [][]int) int {
	smallest, largest := sizeRange(hosts)
	for perRank := largest / smallest; perRank > 1; perRank-- {
		shards := perRank * smallest
		rings := 1 + largest - shards // per shard: one for the owners' blocks, and one per spare rank
		if len(hosts)*perRank*rings <= maxScratchChunks {
			return shards
		}
	}
	return smallest
}

// sizeRange returns the number of ranks on the smallest and on the largest host.
func sizeRange(hosts [][]int) (smallest, largest int) {
	smallest = len(hosts[0])
	for _, ranks := range hosts {
		smallest = min(smallest, len(ranks))
		largest = max(largest, len(ranks))
	}
	return smallest, largest
}

// A railRole identifies corresponding ranks of different hosts. The rank with the role {rail, n} is the nth
// rank of its host on that rail.
type railRole struct{ rail, n int }

// railRolesOf returns the roles of the ranks of one host. rails is Shape.Rails.
func railRolesOf(ranks, rails []int) []railRole {
	roles := make([]railRole, len(ranks))
	onRail := map[int]int{}
	for i, rank := range ranks {
		rail := 0
		if rails != nil {
			rail = rails[rank]
		}
		roles[i] = railRole{rail: rail, n: onRail[rail]}
		onRail[rail]++
	}
	return roles
}

// commonestRoles returns the distinct roles of all hosts, starting with the roles that the most hosts have.
// Among equally common roles, the first rank of every rail comes before the second rank of any rail.
func commonestRoles(rolesByHost [][]railRole) []railRole {
	hosts := map[railRole]int{}
	for _, roles := range rolesByHost {
		for _, role := range roles {
			hosts[role]++
		}
	}

	return slices.SortedFunc(maps.Keys(hosts), func(a, b railRole) int {
		return cmp.Or(hosts[b]-hosts[a], a.n-b.n, a.rail-b.rail)
	})
}

// assignShards returns the owner of each shard among the ranks of one host, and the ranks that are
// left over. roles holds the role of each rank, and preferred that of each shard.
func assignShards(ranks []int, roles, preferred []railRole) (owners, spares []int) {
	owners = make([]int, len(preferred))
	owned := make([]int, len(ranks)) // the number of shards, by index in ranks

	var unmatched []int
	for shard, role := range preferred {
		i := slices.Index(roles, role)
		if i < 0 {
			unmatched = append(unmatched, shard)
			continue
		}
		owners[shard] = ranks[i]
		owned[i]++
	}

	// The host has no rank for these shards on their rail, so they go to the least busy ones.
	for _, shard := range unmatched {
		i := slices.Index(owned, slices.Min(owned))
		owners[shard] = ranks[i]
		owned[i]++
	}

	for i, rank := range ranks {
		if owned[i] == 0 {
			spares = append(spares, rank)
		}
	}
	return owners, spares
}
