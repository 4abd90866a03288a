package placement

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
)

// A Pattern describes which members of a group exchange data.
type Pattern int

const (
	// Ring stands for AllReduce, AllGather, ReduceScatter and Broadcast, whose data leaves each domain
	// once, however many members are in it.
	Ring Pattern = iota
	// Pipeline stands for messages between members with adjacent coordinates.
	Pipeline
	// AllToAll stands for an equal exchange between all members.
	AllToAll
)

// A Dimension is one axis of a [Mesh], such as that of data or pipeline parallelism.
type Dimension struct {
	// Name is the name of the dimension and of its groups. It consists of letters, digits, dots, dashes
	// and underscores.
	Name string `json:"name"`
	// Size is the number of ranks in each group. One dimension may leave it zero to take the remaining
	// factor of the number of ranks.
	Size int `json:"size"`
	// Pattern is the kind of traffic within a group. The default is Ring.
	Pattern Pattern `json:"pattern,omitempty"`
	// Bytes is how much a member sends per step: about twice the buffer for an AllReduce, the buffer for an
	// AllToAll, and the activations for one neighbor in a pipeline. Only the ratios between the dimensions
	// matter. Set it for all dimensions or for none. If it is not set, the last dimension gets the closest
	// ranks, whatever that costs the others, then the one before it, and so on.
	Bytes float64 `json:"bytes,omitempty"`
}

// A Mesh arranges the ranks of a job in a grid, like PyTorch's DeviceMesh or MPI_Cart_create. Ranks whose
// coordinates differ in only one dimension form a group of that dimension.
//
// Positions number the grid in row-major order, in which the last coordinate changes fastest.
type Mesh []Dimension

// Resolve validates m for the given number of ranks, and returns a copy in which all sizes are set.
func (m Mesh) Resolve(ranks int) (Mesh, error) {
	if err := m.checkDimensions(); err != nil {
		return nil, err
	}

	resolved := slices.Clone(m)
	remaining := ranks
	for _, d := range m {
		if d.Size == 0 {
			continue
		}
		if remaining%d.Size != 0 {
			return nil, m.sizeError(ranks)
		}
		remaining /= d.Size
	}

	if open := slices.IndexFunc(m, func(d Dimension) bool { return d.Size == 0 }); open >= 0 {
		resolved[open].Size = remaining
		remaining = 1
	}
	if ranks < 1 || remaining != 1 {
		return nil, m.sizeError(ranks)
	}
	return resolved, nil
}

func (m Mesh) sizeError(ranks int) error {
	rule := "the product of its sizes must be the number of ranks"
	if slices.ContainsFunc(m, func(d Dimension) bool { return d.Size == 0 }) {
		rule = "size 0 takes the remaining ranks, so the product of the other sizes must divide the number of ranks"
	}
	return fmt.Errorf("placement: mesh %v does not fit %d ranks; %s", m, ranks, rule)
}

func (m Mesh) checkDimensions() error {
	if len(m) == 0 {
		return errors.New("placement: mesh has no dimensions")
	}

	for i, d := range m {
		sameName := func(other Dimension) bool { return other.Name == d.Name }
		unsized := func(other Dimension) bool { return other.Size == 0 }
		switch {
		case !validName(d.Name):
			return fmt.Errorf("placement: invalid dimension name %q; use only letters, digits, dots, dashes and underscores", d.Name)
		case slices.ContainsFunc(m[:i], sameName):
			return fmt.Errorf("placement: mesh has two dimensions named %q", d.Name)
		case d.Size < 0:
			return fmt.Errorf("placement: dimension %q has size %d, want a positive size, or 0 for the remaining ranks", d.Name, d.Size)
		case d.Size == 0 && slices.ContainsFunc(m[:i], unsized):
			return fmt.Errorf("placement: mesh %v has several dimensions of size 0, want at most one", m)
		case d.Pattern < Ring || d.Pattern > AllToAll:
			return fmt.Errorf("placement: dimension %q has pattern %d, want Ring, Pipeline or AllToAll", d.Name, d.Pattern)
		case !(d.Bytes >= 0) || math.IsInf(d.Bytes, 0): // also rejects NaN
			return fmt.Errorf("placement: dimension %q has %v bytes, want a finite, non-negative number", d.Name, d.Bytes)
		case (d.Bytes > 0) != (m[0].Bytes > 0):
			return fmt.Errorf("placement: only one of the dimensions %q and %q has Bytes; set it for all or for none", m[0].Name, d.Name)
		}
	}
	return nil
}

// String returns the names and sizes of the dimensions, as in "pipeline=2 × data=4".
func (m Mesh) String() string {
	var parts []string
	for _, d := range m {
		parts = append(parts, fmt.Sprintf("%s=%d", d.Name, d.Size))
	}
	return strings.Join(parts, " × ")
}

// Assign returns the rank at each position of m, given the location of each rank as for [OrderLocations].
// It returns an error if [Mesh.Resolve] does.
//
// Assign tries to minimize the bytes that leave a domain, summed over all levels. It first packs the groups
// of the dimension with the most traffic into the innermost domains. It then spends a bounded effort on
// searching for a better assignment, which matters if the groups do not fit evenly into the domains. The
// result depends only on the arguments. Rank i gets position i unless another assignment is better.
func (m Mesh) Assign(locations []string) ([]int, error) {
	m, err := m.Resolve(len(locations))
	if err != nil {
		return nil, err
	}
	return newMeshSearch(m, locations).best(), nil
}

// coordinate returns the coordinate of a position in the given dimension. All sizes must be set.
func (m Mesh) coordinate(position, dimension int) int {
	return position / m.stride(dimension) % m[dimension].Size
}

// Origin returns the first position of the group of the given dimension that contains position. All members
// of a group get the same result, so it identifies the group. All sizes of m must be set; see [Mesh.Resolve].
func (m Mesh) Origin(position, dimension int) int {
	return position - m.coordinate(position, dimension)*m.stride(dimension)
}

// stride returns the distance between the positions of consecutive members of a group.
func (m Mesh) stride(dimension int) int {
	stride := 1
	for _, d := range m[dimension+1:] {
		stride *= d.Size
	}
	return stride
}
