package allreduce

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
)

// NoColor is the color with which a rank opts out of [Group.Split] (MPI_UNDEFINED).
const NoColor = -1

// Split partitions g into one subgroup per color and returns this rank's subgroup (MPI_Comm_split).
// color must be non-negative or [NoColor], for which Split returns nil. Ranks in a subgroup are
// ordered by key, and then by their rank in g. Split is collective: all ranks of g must call it.
//
// A subgroup stays usable after g is closed, and must be closed separately. It opens its own
// connections on demand, so operations of different groups never block each other. The failure of a
// rank aborts only the groups that contain it.
func (g *Group) Split(ctx context.Context, color, key int) (*Group, error) {
	if color < NoColor {
		return nil, fmt.Errorf("%w: split: color is %d, want a non-negative value or NoColor", ErrInvalid, color)
	}
	child, err := g.split(ctx, "Split", color, key)
	if err != nil {
		return nil, fmt.Errorf("split rank %d of %d with color %d: %w", g.cfg.Rank, g.cfg.WorldSize, color, err)
	}
	return child, nil
}

// Sub returns a subgroup of the listed ranks in the listed order, or nil if this rank is not listed
// (MPI_Comm_create). All ranks of g must call it with the same list. See [Group.Split] for the
// properties of subgroups.
func (g *Group) Sub(ctx context.Context, ranks []int) (*Group, error) {
	seen := map[int]bool{}
	for _, rank := range ranks {
		if rank < 0 || rank >= g.cfg.WorldSize || seen[rank] {
			return nil, fmt.Errorf("%w: sub: ranks are %v, want distinct values from 0 to %d", ErrInvalid, ranks, g.Size()-1)
		}
		seen[rank] = true
	}
	caller := fmt.Sprint("Sub", ranks)
	if i := slices.Index(ranks, g.cfg.Rank); i >= 0 {
		return g.split(ctx, caller, 0, i)
	}
	return g.split(ctx, caller, NoColor, 0)
}

// splitArgs holds one rank's arguments to Split.
type splitArgs struct{ rank, color, key int }

func (g *Group) split(ctx context.Context, caller string, color, key int) (*Group, error) {
	ctx, cancel := g.cfg.joinContext(ctx)
	defer cancel()
	value := binary.AppendVarint(binary.AppendVarint(nil, int64(color)), int64(key))
	all, err := g.allGatherBytes(ctx, caller, value)
	if err != nil {
		return nil, err
	}
	var sameColor []splitArgs
	for rank, b := range all {
		c, n := binary.Varint(b)
		k, m := binary.Varint(b[max(n, 0):])
		if n <= 0 || m <= 0 {
			return nil, fmt.Errorf("malformed color and key from rank %d: %x", rank, b)
		}
		if int(c) == color {
			sameColor = append(sameColor, splitArgs{rank, int(c), int(k)})
		}
	}
	slices.SortStableFunc(sameColor, func(a, b splitArgs) int { return cmp.Compare(a.key, b.key) })
	exchange := &splitExchange{g: g}
	var child *Group
	if g.splits++; color != NoColor {
		for _, c := range sameColor {
			exchange.ranks = append(exchange.ranks, c.rank)
		}
		boot := g.childBootstrap(exchange.ranks, g.childID("split", g.splits, uint64(color)))
		boot.probed, boot.profile, boot.allGather = true, g.cfg.Tuning.Profile, exchange.allGather
		boot.cfg.Name = fmt.Sprintf("%s/%d.%d", g.cfg.Name, g.splits, color)
		child, err = boot.run(ctx)
	}
	if finishErr := exchange.finish(ctx); err == nil && finishErr != nil {
		err = finishErr
	}
	if err != nil && child != nil {
		_ = child.Close() // err is the more relevant error
		child = nil
	}
	return child, err
}

// childID returns the ID of a group derived from g. It is the same on all ranks.
func (g *Group) childID(kind string, numbers ...uint64) uint64 {
	h := fnv.New64a()
	fmt.Fprint(h, g.id, kind, numbers)
	return h.Sum64()
}

// childBootstrap returns the bootstrap for a group of the listed ranks of g, which must include
// this rank.
func (g *Group) childBootstrap(ranks []int, id uint64) *bootstrap {
	g.world.Retain()
	c := g.requestedCfg
	c.Rank, c.WorldSize = slices.Index(ranks, g.cfg.Rank), len(ranks)
	c.Tuning.RingOrder = nil
	for _, rank := range g.requestedCfg.Tuning.RingOrder {
		if i := slices.Index(ranks, rank); i >= 0 {
			c.Tuning.RingOrder = append(c.Tuning.RingOrder, i)
		}
	}
	return &bootstrap{cfg: c, world: g.world, id: id, excluded: g.links.excluded, launchRank: g.members[g.cfg.Rank].LaunchRank}
}

// A splitExchange runs the out-of-band allgathers of subgroups as collectives of the parent group.
// All ranks of the parent take part in every round until the last subgroup has finished its
// bootstrap.
type splitExchange struct {
	g     *Group
	ranks []int // the members of this rank's subgroup, as ranks of g
}

// allGather is an allGatherFunc. A leading byte distinguishes its values from those of finish.
func (x *splitExchange) allGather(ctx context.Context, _ string, value []byte) ([][]byte, error) {
	all, err := x.g.allGatherBytes(ctx, "Split", append([]byte{1}, value...))
	if err != nil {
		return nil, err
	}
	values := make([][]byte, len(x.ranks))
	for i, rank := range x.ranks {
		if len(all[rank]) == 0 {
			return nil, fmt.Errorf("%w: bootstrap of the subgroup failed on rank %d", ErrAborted, rank)
		}
		values[i] = all[rank][1:]
	}
	return values, nil
}

// finish contributes empty values to further rounds until all ranks do so.
func (x *splitExchange) finish(ctx context.Context) error {
	for {
		all, err := x.g.allGatherBytes(ctx, "Split", nil)
		if err != nil || !slices.ContainsFunc(all, func(b []byte) bool { return len(b) > 0 }) {
			return err
		}
	}
}

// allGatherBytes gathers a byte slice of any length from every rank.
func (g *Group) allGatherBytes(ctx context.Context, caller string, value []byte) ([][]byte, error) {
	lengths := make([]int32, g.cfg.WorldSize)
	if err := g.doAs(ctx, caller, AllGatherRequest(lengths, []int32{int32(len(value))})); err != nil {
		return nil, err
	}
	longest := int(slices.Max(lengths))
	all := make([][]byte, g.cfg.WorldSize)
	if longest == 0 {
		return all, nil
	}
	buf := make([]byte, longest*g.cfg.WorldSize)
	own := buf[longest*g.cfg.Rank:][:longest]
	copy(own, value)
	err := g.doAs(ctx, caller, AllGatherRequest(buf, own))
	for rank, n := range lengths {
		all[rank] = buf[longest*rank:][:n]
	}
	return all, err
}
