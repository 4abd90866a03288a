package allreduce

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

// NoColor is the color with which a rank opts out of [Group.Split] (MPI_UNDEFINED).
const NoColor = -1

// Split partitions g into one subgroup per color and returns this rank's subgroup (MPI_Comm_split).
// color must be non-negative or [NoColor], for which Split returns nil. Ranks in a subgroup are
// ordered by key, and then by their rank in g. Split is collective: all ranks of g must call it.
//
// A subgroup stays usable after g is closed, and must be closed separately. It opens its own
// connections on demand, so operations of different groups never block each other. The failure of a
// rank aborts only the groups that contain it, and each can Shrink on its own.
//
// If a rank does not call Split within Config.JoinTimeout, g is aborted with an error that names it.
func (g *Group) Split(ctx context.Context, color, key int) (*Group, error) {
	if color < NoColor {
		return nil, fmt.Errorf("%w: split: color is %d, want a non-negative value or NoColor", ErrInvalid, color)
	}
	child, err := g.split(ctx, "Split", color, key)
	if err != nil {
		return nil, fmt.Errorf("split rank %d of %d with color %d: %w", g.rank, g.size, color, err)
	}
	return child, nil
}

// Sub returns a subgroup of the listed ranks in the listed order, or nil if this rank is not listed
// (MPI_Comm_create). All ranks of g must call it with the same list. See [Group.Split] for the
// properties of subgroups.
func (g *Group) Sub(ctx context.Context, ranks []int) (*Group, error) {
	seen := map[int]bool{}
	for _, rank := range ranks {
		if rank < 0 || rank >= g.size || seen[rank] {
			return nil, fmt.Errorf("%w: sub: ranks are %v, want distinct values from 0 to %d", ErrInvalid, ranks, g.Size()-1)
		}
		seen[rank] = true
	}
	caller := fmt.Sprint("Sub", ranks)
	if i := slices.Index(ranks, g.rank); i >= 0 {
		return g.split(ctx, caller, 0, i)
	}
	return g.split(ctx, caller, NoColor, 0)
}

func (g *Group) split(ctx context.Context, caller string, color, key int) (child *Group, err error) {
	g.health.Limit(g.cfg.JoinTimeout)
	defer g.health.Limit(0)
	type arguments struct{ Color, Key int64 }
	all := make([]arguments, g.size)
	if err := g.doAs(ctx, caller, AllGatherRequest(all, []arguments{{int64(color), int64(key)}})); err != nil {
		return nil, err
	}
	if name := fmt.Sprintf("%d.%d", g.splits.Add(1), color); color != NoColor {
		var ranks []int
		for rank, a := range all {
			if a.Color == int64(color) {
				ranks = append(ranks, rank)
			}
		}
		slices.SortStableFunc(ranks, func(a, b int) int { return cmp.Compare(all[a].Key, all[b].Key) })
		child, err = g.subgroup(ctx, name, ranks)
	}
	// No rank may return before all subgroups have formed, because it might take the store with it.
	if barrierErr := g.Barrier(ctx); barrierErr != nil {
		if child != nil {
			_ = child.Close() // barrierErr is more informative
		}
		return nil, barrierErr
	}
	return child, err
}

func (g *Group) subgroup(ctx context.Context, name string, ranks []int) (*Group, error) {
	limited, cancel := g.cfg.joinContext(ctx)
	defer cancel()
	mesh, err := g.mesh.Split(limited, name, ranks)
	if err != nil {
		return nil, ctxerr.Wrap(ctx, err)
	}
	return newGroup(g.cfg, mesh), nil
}
