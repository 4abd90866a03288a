package ddp

import (
	"cmp"
	"context"

	"github.com/ringo-ccl/ringo/allreduce"
)

// A courier moves the parts of sharded tensors between their ranks and the root, which writes or reads a checkpoint.
// It moves one piece at a time, in the order of the file, so the root needs memory for only one piece.
//
// The other ranks cannot see whether the root has a problem with its file. They send or receive all of their
// pieces in any case, so the root must finish the transfer before it reports such a problem.
type courier struct {
	ctx     context.Context
	group   *allreduce.Group
	root    int // the most senior rank
	tensors []Tensor
	copier  copier

	sizes  []int   // the bytes of each whole sharded tensor, by its index in tensors
	pieces []piece // those that this rank has yet to move
	err    error   // of the group or a device; it ends the transfer
}

// A piece is at most pieceBytes bytes of one rank's part.
type piece struct {
	tensor int // the index in courier.tensors
	rank   int
	off, n int // in bytes, within the part
}

// newCourier returns a courier for the parts of state, which the caller must close. All ranks must call it. If the
// parts do not add up to whole tensors, all ranks get the same failure instead. err is an error of the attempt.
func (j *Job) newCourier(ctx context.Context, state State) (c *courier, failure, err error) {
	c = &courier{ctx: ctx, group: j.group, root: j.senior()}

	_, isRestorer := state.(Restorer) // it differs from the ranks with parts, and may have no tensors yet
	if !isRestorer {
		if c.tensors, err = j.tensorsOf(state); err != nil {
			return nil, nil, err
		}
	}

	own := j.newManifest(c.tensors)
	own.Restorer = isRestorer
	reference, err := j.broadcastManifest(ctx, own, c.root)
	if err != nil {
		return nil, nil, err
	}
	if err := j.shareDifferences(ctx, j.compareManifests(own, reference, c.root)); err != nil {
		return nil, nil, err
	}

	extents, err := j.gatherExtents(ctx, c.tensors)
	if err != nil {
		return nil, nil, err
	}

	c.sizes = make([]int, len(c.tensors))
	for i, t := range c.tensors {
		if !t.isPart() {
			continue
		}
		if failure := j.checkCoverage(t, extents[i]); failure != nil {
			return nil, failure, nil
		}
		for _, e := range extents[i] {
			c.add(i, e)
		}
	}
	return c, nil, nil
}

// add appends the next part of a tensor to the transfer.
func (c *courier) add(tensor int, e extent) {
	c.sizes[tensor] += e.bytes
	if !c.isRoot() && e.rank != c.group.Rank() {
		return
	}

	for off := 0; off < e.bytes; off += pieceBytes {
		c.pieces = append(c.pieces, piece{tensor: tensor, rank: e.rank, off: off, n: min(e.bytes-off, pieceBytes)})
	}
}

func (c *courier) isRoot() bool { return c.group.Rank() == c.root }

func (c *courier) close() { c.copier.close() }

// pending reports whether the transfer has another piece.
func (c *courier) pending() bool { return c.err == nil && len(c.pieces) > 0 }

func (c *courier) pop() piece {
	p := c.pieces[0]
	c.pieces = c.pieces[1:]
	return p
}

// gather passes the pieces of the next sharded tensor, whose index is i, to write. Only the root calls it.
func (c *courier) gather(i int, write func([]byte) error) error {
	for c.pending() && c.pieces[0].tensor == i {
		data := c.gatherPiece()
		if c.err != nil {
			break
		}
		if err := write(data); err != nil {
			return err
		}
	}
	return c.err
}

// finishGathering sends the remaining pieces to the root, which discards them unless it has called gather.
func (c *courier) finishGathering() error {
	for c.pending() {
		c.gatherPiece()
	}
	return c.err
}

// gatherPiece moves the next piece to the root. The result is valid until the next call.
func (c *courier) gatherPiece() (data []byte) {
	p := c.pop()
	if p.rank != c.group.Rank() {
		data = c.copier.scratch(p.n)
		c.err = allreduce.Recv(c.ctx, c.group, data, p.rank)
		return data
	}

	data, c.err = c.copier.view(c.tensors[p.tensor], p.off, p.n)
	if c.err == nil && !c.isRoot() {
		c.err = allreduce.Send(c.ctx, c.group, data, c.root)
	}
	return data
}

// scatter fills the pieces of the next sharded tensor, whose index is i, with read. Only the root calls it.
func (c *courier) scatter(i int, read func([]byte) error) (err error) {
	for err == nil && c.pending() && c.pieces[0].tensor == i {
		c.scatterPiece(func(data []byte) { err = read(data) })
	}
	return cmp.Or(err, c.err)
}

// finishScattering receives the remaining pieces from the root, which sends arbitrary bytes unless it has called
// scatter.
func (c *courier) finishScattering() error {
	for c.pending() {
		c.scatterPiece(func([]byte) {})
	}
	return c.err
}

// scatterPiece moves the next piece from the root, which calls read for its contents.
func (c *courier) scatterPiece(read func([]byte)) {
	p := c.pop()
	if p.rank != c.group.Rank() {
		data := c.copier.scratch(p.n)
		read(data)
		c.err = allreduce.Send(c.ctx, c.group, data, p.rank)
		return
	}

	_, c.err = c.copier.fill(c.tensors[p.tensor], p.off, p.n, func(data []byte) error {
		if c.isRoot() {
			read(data)
			return nil
		}
		return allreduce.Recv(c.ctx, c.group, data, c.root)
	})
}
