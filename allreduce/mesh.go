package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/placement"
)

// A Dimension is one axis of a [Mesh]. It needs a Name and a Size; see [placement.Dimension] for the
// optional description of its traffic.
type Dimension = placement.Dimension

// A Mesh arranges the ranks of a group in a grid, with one subgroup per dimension on each rank, like
// PyTorch's DeviceMesh or MPI_Cart_create with reordering. It is safe for concurrent use.
//
// A rank's coordinate in a dimension is its rank in that dimension's group. Select pipeline stages and
// shards of data by these coordinates, because the rank in the parent group does not determine them.
type Mesh struct {
	dimensions placement.Mesh // with all sizes set
	ranks      []int          // of the parent group, by position
	groups     []*Group       // by dimension
}

// NewMesh arranges the ranks of g in a grid with the given dimensions, whose sizes must multiply to
// g.Size(). It is collective: all ranks of g must call it with the same dimensions.
//
// List the dimensions from the lightest to the heaviest traffic, or set their Bytes. The groups of the
// heaviest dimension get the closest ranks: those of one host, then those of one rack, and so on, according
// to [Info.Locations]. If the locations make no difference, the grid is in rank order, with the last
// coordinate changing fastest. [placement.Mesh.Assign] describes the assignment.
//
// The mesh stays usable after g is closed, and must be closed separately. Its groups are named after their
// dimensions and behave like those of [Group.Split]. To continue after the loss of a rank, close the mesh,
// call [Group.Shrink] on g, and create a mesh of the result.
//
// NewMesh returns [ErrInvalid] for dimensions that do not fit g, which remains usable. Any other error
// aborts g. That includes [ErrMismatch], if the ranks pass different dimensions.
func NewMesh(ctx context.Context, g *Group, dimensions ...Dimension) (*Mesh, error) {
	resolved, err := placement.Mesh(dimensions).Resolve(g.size)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}

	m := &Mesh{dimensions: resolved}
	if err := m.form(ctx, g); err != nil {
		// A subgroup can fail on its own, while the other ranks of g wait for its members in the next split.
		g.health.Publish(g.health.Attribute(err))
		_ = m.CloseContext(ctx) // err is more informative
		return nil, fmt.Errorf("mesh %v of %q on rank %d: %w", resolved, g.Name(), g.health.LaunchRank(g.rank), g.noteMismatch(err))
	}
	return m, nil
}

// form sets m.ranks and creates m.groups.
func (m *Mesh) form(ctx context.Context, g *Group) error {
	if err := m.assign(ctx, g); err != nil {
		return err
	}

	position := slices.Index(m.ranks, g.rank)
	for i, dimension := range m.dimensions {
		color := m.dimensions.Origin(position, i)
		group, err := g.split(ctx, wire.NewMesh, nil, color, position, []SubgroupOption{WithName(dimension.Name)})
		if err != nil {
			return err
		}
		group.log.SetDimension(observe.Dimension{
			Index:   i,
			Count:   len(m.dimensions),
			Pattern: int(dimension.Pattern),
			Bytes:   dimension.Bytes,
		})
		m.groups = append(m.groups, group)
	}
	return nil
}

// assign sets m.ranks. Only rank 0 searches for the assignment, since the ranks may share their CPUs. It
// broadcasts the result, followed by a hash of its dimensions.
func (m *Mesh) assign(ctx context.Context, g *Group) error {
	const root = 0
	hash := int64(hashText(fmt.Sprint([]Dimension(m.dimensions)))) // of all fields, unlike Mesh.String

	message := make([]int64, g.size+1)
	if g.rank == root {
		ranks, err := m.dimensions.Assign(g.conns.MachineLocations())
		if err != nil {
			return err
		}
		for position, rank := range ranks {
			message[position] = int64(rank)
		}
		message[g.size] = hash
	}

	broadcast := BroadcastRequest(message, message, root)
	if err := g.doAs(ctx, wire.NewMesh, broadcast); err != nil {
		return err
	}
	if message[g.size] != hash {
		return fmt.Errorf("%w: rank %d has the dimensions %+v, and rank %d has others; pass the same dimensions on all ranks",
			ErrMismatch, g.health.LaunchRank(g.rank), []Dimension(m.dimensions), g.health.LaunchRank(root))
	}

	for _, rank := range message[:g.size] {
		m.ranks = append(m.ranks, int(rank))
	}
	return nil
}

// Group returns this rank's group in the named dimension. It is closed with the mesh. Group returns
// [ErrInvalid] if there is no such dimension.
func (m *Mesh) Group(name string) (*Group, error) {
	i := slices.IndexFunc(m.dimensions, func(d Dimension) bool { return d.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("%w: mesh %v has no dimension %q", ErrInvalid, m.dimensions, name)
	}
	return m.groups[i], nil
}

// Dimensions returns the dimensions, with all sizes set.
func (m *Mesh) Dimensions() []Dimension { return slices.Clone(m.dimensions) }

// Ranks returns the rank in the parent group at each point of the grid, in row-major order.
func (m *Mesh) Ranks() []int { return slices.Clone(m.ranks) }

// Close is [Mesh.CloseContext] with a context that is never done.
func (m *Mesh) Close() error { return m.CloseContext(context.Background()) }

// CloseContext closes all groups of the mesh like [Group.CloseContext], and returns their joined errors.
func (m *Mesh) CloseContext(ctx context.Context) error {
	// Close the groups concurrently. Closing group A waits until the peers have received its data. A peer may be
	// blocked in group B until this rank leaves B, so closing A before B could deadlock.
	errs := make([]error, len(m.groups))
	var closing sync.WaitGroup
	for i, group := range m.groups {
		closing.Go(func() { errs[i] = group.CloseContext(ctx) })
	}
	closing.Wait()
	return errors.Join(errs...)
}
