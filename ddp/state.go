package ddp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Tensor is a view of one array of the training state.
type Tensor struct {
	// Name, Type and Shape are compared between ranks and appear in errors.
	Name, Type string
	Shape      []int
	// Data is the array's own memory, which [Job.Next] may overwrite.
	Data []byte
	// Local exempts the tensor from the divergence check, as batch normalization averages require. It
	// is still copied at the start and to joining ranks. All ranks must mark the same tensors.
	Local bool
}

// NewTensor returns a view of data. The default shape is [len(data)].
func NewTensor[T reduce.Number](name string, data []T, shape ...int) Tensor {
	if shape == nil {
		shape = []int{len(data)}
	}
	return Tensor{Name: name, Type: reduce.TypeOf[T]().String(), Shape: shape, Data: mem.Of(data).Bytes()}
}

// String describes t without its contents.
func (t Tensor) String() string {
	local := ""
	if t.Local {
		local = ", local"
	}
	return fmt.Sprintf("%q %s%v (%d bytes%s)", t.Name, t.Type, t.Shape, len(t.Data), local)
}

// State is what a rank needs to continue training: the weights, the optimizer's state and, unless it
// follows from the step, the position in the data.
type State interface {
	// Tensors returns the arrays in the same order on all ranks. [Job.Next] calls it only to copy or
	// check them, and does not retain the result.
	Tensors() ([]Tensor, error)
}

// Tensors is a [State] whose arrays never move. Convert it to State once, or pass its address, to avoid
// an allocation in each step.
type Tensors []Tensor

// Tensors returns t.
func (t Tensors) Tensors() ([]Tensor, error) { return t, nil }

// replicate copies the best state to the ranks that do not have the job's state yet.
func (j *Job) replicate(ctx context.Context, state State) error {
	// Among equals, MaxFunc and Index both select the lowest rank.
	source := slices.MaxFunc(j.statuses, func(a, b status) int {
		return cmp.Or(cmp.Compare(a.origin, b.origin), cmp.Compare(a.step, b.step))
	})
	if source.origin == late {
		return errors.New("all ranks that had the training state are gone; restart the job from a checkpoint")
	}
	root := slices.Index(j.statuses, source)

	tensors, err := state.Tensors()
	if err != nil {
		return err
	}
	if err := j.compareModels(ctx, tensors, root); err != nil {
		return err
	}

	// The copy keeps this rank's state intact if the root fails during the broadcast.
	size := 0
	for _, t := range tensors {
		size += len(t.Data)
	}
	packed := make([]byte, size)
	unfilled := packed
	for _, t := range tensors {
		n := preempt.Copy(unfilled, t.Data)
		unfilled = unfilled[n:]
	}

	if err := allreduce.Broadcast(ctx, j.group, packed, root); err != nil {
		return err
	}
	if j.origin == replicated {
		return nil // this rank took part only for the sake of the others
	}

	for _, t := range tensors {
		n := preempt.Copy(t.Data, packed)
		packed = packed[n:]
	}
	j.step = int(source.step)
	j.origin = replicated
	return nil
}

// compareModels returns an error if the settings or the list of tensors of any rank differ from root's.
func (j *Job) compareModels(ctx context.Context, tensors []Tensor, root int) error {
	own := j.describeModel(tensors)
	text, err := allreduce.BroadcastBytes(ctx, j.group, []byte(strings.Join(own, "\n")), root)
	if err != nil {
		return err
	}

	var difference []byte
	for i, want := range strings.Split(string(text), "\n") {
		if i < len(own) && own[i] != want {
			difference = fmt.Appendf(nil, "rank %d has %s, but rank %d has %s", j.rank, own[i], root, want)
			break
		}
	}

	// A joining rank with another model fails alone. The others see it leave and continue without it.
	failsAlone := difference != nil && j.origin == late
	if !failsAlone {
		difference, err = j.firstDifference(ctx, difference)
		if err != nil {
			return err
		}
	}

	if difference == nil {
		return nil
	}
	return fmt.Errorf("%w: %s; use the same model and settings on all ranks", allreduce.ErrMismatch, difference)
}

// describeModel returns one line for each setting and tensor that must be the same on all ranks.
func (j *Job) describeModel(tensors []Tensor) []string {
	lines := []string{
		fmt.Sprint("BucketBytes ", j.cfg.BucketBytes),
		fmt.Sprint("BFloat16 ", j.cfg.BFloat16),
		fmt.Sprint("CheckEvery ", j.cfg.CheckEvery),
	}
	for _, t := range tensors {
		lines = append(lines, fmt.Sprint("tensor ", t))
	}

	// The last line makes lists of different lengths differ within the shorter one.
	return append(lines, "no more tensors")
}

// firstDifference returns, on all ranks, the difference of the lowest rank that has one, or nil.
func (j *Job) firstDifference(ctx context.Context, own []byte) ([]byte, error) {
	nobody := int64(j.size)
	reporter := []int64{nobody}
	if own != nil {
		reporter[0] = int64(j.rank)
	}
	if err := allreduce.AllReduce(ctx, j.group, reporter, reduce.Min); err != nil {
		return nil, err
	}

	if reporter[0] == nobody {
		return nil, nil
	}
	return allreduce.BroadcastBytes(ctx, j.group, own, int(reporter[0]))
}

// checksum stores a checksum of each tensor in j.checksums and returns one of them all.
func (j *Job) checksum(tensors []Tensor) uint32 {
	j.checksums = j.checksums[:0]
	for _, t := range tensors {
		if t.Local {
			t.Data = nil // in this copy only; the checksum is then the same on all ranks
		}
		j.checksums = append(j.checksums, preempt.UpdateCRC32(0, t.Data))
	}

	// Another polynomial keeps equal changes in two tensors from canceling out.
	return crc32.Checksum(mem.Of(j.checksums).Bytes(), crc32.MakeTable(crc32.Castagnoli))
}

// describeDivergence returns an error that names the first rank and tensor that differ from the
// most common state.
func (j *Job) describeDivergence(ctx context.Context, tensors []Tensor) error {
	votes := map[uint32]int{}
	for _, s := range j.statuses {
		votes[s.checksum]++
	}
	common := slices.MaxFunc(j.statuses, func(a, b status) int { return votes[a.checksum] - votes[b.checksum] })
	reference := slices.Index(j.statuses, common)
	outlier := slices.IndexFunc(j.statuses, func(s status) bool { return s.checksum != common.checksum })

	// The ranks' checksums can be gathered only if their lists of tensors agree.
	if err := j.compareModels(ctx, tensors, reference); err != nil {
		return err
	}

	n := len(tensors)
	all := make([]uint32, j.size*n)
	if err := allreduce.AllGather(ctx, j.group, all, j.checksums); err != nil {
		return err
	}

	// The overall checksums differ, so if all earlier tensors agree, the last one does not.
	got, want := all[outlier*n:], all[reference*n:]
	i := 0
	for i < n-1 && got[i] == want[i] {
		i++
	}
	return fmt.Errorf("%w: tensor %q on rank %d (%s) differs from rank %d, whose state %d of %d ranks share; "+
		"look for an update that depends on local data, random numbers or the CPU model", ErrDiverged,
		tensors[i].Name, outlier, j.group.Members()[outlier].Host, reference, votes[common.checksum], j.size)
}
