package allreduce

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/observe"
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
	child, err := g.split(ctx, observe.Split, "", color, key)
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

	list := fmt.Sprint(ranks)
	position := slices.Index(ranks, g.rank)
	if position < 0 {
		return g.split(ctx, observe.Sub, list, NoColor, 0)
	}
	return g.split(ctx, observe.Sub, list, 0, position)
}

// splitArguments holds one rank's arguments of Split.
type splitArguments struct{ Color, Key int64 }

// split implements Split and Sub. The ranks exchange their arguments, the ranks of each color then
// connect among themselves, and a barrier ends the call. common describes the arguments that must be the
// same on all ranks. It is part of the fingerprint, so a difference counts as mismatched calls.
func (g *Group) split(ctx context.Context, caller, common string, color, key int) (*Group, error) {
	own := []splitArguments{{Color: int64(color), Key: int64(key)}}
	all := make([]splitArguments, g.size)
	exchange := AllGatherRequest(all, own)
	exchange.limit = g.cfg.JoinTimeout
	if err := g.doAs(ctx, caller+common, exchange); err != nil {
		return nil, err
	}

	// Ranks without a color count the call too, so that all ranks derive the same names in later calls.
	number := g.splits.Add(1)
	var child *Group
	var childErr error
	if color != NoColor {
		name := fmt.Sprintf("%d.%d", number, color)
		childErr = g.recorder.Control(ctx, caller, func() (err error) {
			child, err = g.subgroup(ctx, name, ranksWithColor(all, color))
			return err
		})
	}

	// No rank may return before all subgroups have formed, because it might take the store with it. A rank
	// whose subgroup has failed enters the barrier too, since the others are waiting for it.
	barrier := AllGatherRequest(all, own) // unlike BarrierRequest, it can bear the name of the call
	barrier.limit = g.cfg.JoinTimeout
	if err := g.doAs(ctx, caller, barrier); err != nil {
		if child != nil {
			_ = child.Close() // err is more informative
		}
		return nil, err
	}
	return child, childErr
}

// ranksWithColor returns the members of a subgroup, ordered by key and then by rank.
func ranksWithColor(all []splitArguments, color int) []int {
	var ranks []int
	for rank, arguments := range all {
		if arguments.Color == int64(color) {
			ranks = append(ranks, rank)
		}
	}
	slices.SortStableFunc(ranks, func(a, b int) int { return cmp.Compare(all[a].Key, all[b].Key) })
	return ranks
}

// subgroup connects the given ranks of g, all of which call it with the same name.
func (g *Group) subgroup(ctx context.Context, name string, ranks []int) (*Group, error) {
	limited, cancel := g.cfg.joinContext(ctx)
	defer cancel()

	mesh, err := g.mesh.Split(limited, name, ranks)
	if err != nil {
		return nil, ctxerr.Wrap(ctx, err)
	}
	return newGroup(g.cfg, mesh), nil
}
