package ddp

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
)

// contents is one rank's state at one moment.
type contents struct {
	tensors []Tensor
	sums    []uint32 // by tensor

	// lacksWholeTensors is set for a snapshot of only the parts. The other tensors still refer to the program's arrays.
	lacksWholeTensors bool
	// notCopied is the reason why a snapshot has got no memory. All its tensors then refer to the program's arrays.
	notCopied error
}

// readContents returns the contents of state without copying them.
func readContents(state State) (*contents, error) {
	tensors, err := state.Tensors()
	if err != nil {
		return nil, err
	}
	sums, err := checksumsOf(tensors)
	if err != nil {
		return nil, err
	}
	return &contents{tensors: tensors, sums: sums}, nil
}

// describe returns the descriptions of the tensors with their checksums. They share no memory with the program.
func (c *contents) describe() []tensorInfo {
	infos := make([]tensorInfo, len(c.tensors))
	for i, t := range c.tensors {
		infos[i] = infoOf(t)
		infos[i].Shape = slices.Clone(t.Shape)
		infos[i].Checksum = c.sums[i]
	}
	return infos
}

// A snapshotBuffer holds the copy of the tensors that a rank writes in the background. It keeps its memory from one
// snapshot to the next, because touching new pages takes longer than the copy. The zero value is ready to use.
type snapshotBuffer struct {
	block *mem.Block // outside the Go heap, where it would delay the collection of as much garbage
}

// take copies the parts among tensors and, if whole is set, the other tensors too. The result is valid until the next
// call of take or free.
func (b *snapshotBuffer) take(tensors []Tensor, whole bool) (*contents, error) {
	size := 0
	for _, t := range tensors {
		if whole || t.isPart() {
			size += t.memory().Len()
		}
	}
	room, err := b.reserve(size)
	if err != nil {
		return withoutCopy(tensors, err)
	}

	var copier copier
	defer copier.close()

	c := &contents{tensors: slices.Clone(tensors), sums: make([]uint32, len(tensors)), lacksWholeTensors: !whole}
	for i, t := range tensors {
		if whole || t.isPart() {
			n := t.memory().Len()
			c.tensors[i].Data = room[:n]
			c.tensors[i].DeviceData = mem.Memory{}
			c.sums[i], err = copier.copyWithChecksum(room[:n], t)
			room = room[n:]
		} else {
			c.sums[i], err = copier.checksum(t)
		}
		if err != nil {
			return nil, err
		}
	}
	return c, nil
}

func withoutCopy(tensors []Tensor, cause error) (*contents, error) {
	c, err := readContents(Tensors(tensors))
	if err != nil {
		return nil, err
	}

	c.notCopied = cause
	return c, nil
}

// reserve returns at least size bytes.
func (b *snapshotBuffer) reserve(size int) (room []byte, err error) {
	if size == 0 {
		return nil, nil
	}

	if b.block == nil || b.block.Memory().Len() < size {
		b.free()
		if b.block, err = mempool.AllocHuge(size); err != nil {
			return nil, err
		}
	}
	return b.block.Memory().Bytes(), nil
}

func (b *snapshotBuffer) free() {
	if b.block != nil {
		_ = b.block.Close() // it fails only if called twice
		b.block = nil
	}
}

// copyWithChecksum copies t to dst, and returns its checksum. It alternates between the two in pieces that fit in a
// core's cache, so that it reads t from memory only once.
func (c *copier) copyWithChecksum(dst []byte, t Tensor) (sum uint32, err error) {
	const cachedBytes = 64 << 10
	err = c.export(t, func(piece []byte) error {
		for src := range slices.Chunk(piece, cachedBytes) {
			dst = dst[copy(dst, src):]
			sum = preempt.UpdateCRC32(sum, src)
		}
		return nil
	})
	return sum, err
}
