package ddp

import (
	"cmp"
	"context"

	"github.com/ringo-ccl/ringo/allreduce"
)

// A partStream moves the parts of sharded tensors between their ranks and the root, which writes or reads a checkpoint.
// It serves ranks that do not share a directory. It moves one piece at a time, in the order of the file, so the
// root needs memory for only one piece.
//
// The other ranks cannot see whether the root has a problem with its file. They send or receive all of their
// pieces in any case, so the root must finish the transfer before it reports such a problem.
type partStream struct {
	ctx     context.Context
	group   *allreduce.Group
	root    int
	tensors []Tensor
	copier  copier

	pieces []piece // those that this rank has yet to move
	err    error   // of the group or a device; it ends the transfer
}

// A piece is at most pieceBytes bytes of one rank's part.
type piece struct {
	tensor int // the index in partStream.tensors
	rank   int
	off, n int // in bytes, within the part
}

// newPartStream returns a stream for the parts that l describes. The caller must close it.
func newPartStream(ctx context.Context, g *allreduce.Group, l *layout, root int) *partStream {
	s := &partStream{ctx: ctx, group: g, root: root, tensors: l.tensors}
	for i, extents := range l.extents {
		for _, e := range extents {
			s.add(i, e)
		}
	}
	return s
}

// add appends the next part of a tensor to the transfer.
func (s *partStream) add(tensor int, e extent) {
	if !s.isRoot() && e.rank != s.group.Rank() {
		return
	}

	for off := 0; off < e.bytes; off += pieceBytes {
		s.pieces = append(s.pieces, piece{tensor: tensor, rank: e.rank, off: off, n: min(e.bytes-off, pieceBytes)})
	}
}

func (s *partStream) isRoot() bool { return s.group.Rank() == s.root }

func (s *partStream) close() { s.copier.close() }

// pending reports whether the transfer has another piece.
func (s *partStream) pending() bool { return s.err == nil && len(s.pieces) > 0 }

func (s *partStream) pop() piece {
	p := s.pieces[0]
	s.pieces = s.pieces[1:]
	return p
}

// gather passes the pieces of the next sharded tensor, whose index is i, to write. Only the root calls it.
func (s *partStream) gather(i int, write func([]byte) error) error {
	for s.pending() && s.pieces[0].tensor == i {
		data := s.gatherPiece()
		if s.err != nil {
			break
		}
		if err := write(data); err != nil {
			return err
		}
	}
	return s.err
}

// finishGathering sends the remaining pieces to the root, which discards them unless it has called gather.
func (s *partStream) finishGathering() error {
	for s.pending() {
		s.gatherPiece()
	}
	return s.err
}

// gatherPiece moves the next piece to the root. The result is valid until the next call.
func (s *partStream) gatherPiece() (data []byte) {
	p := s.pop()
	if p.rank != s.group.Rank() {
		data = s.copier.scratch(p.n)
		s.err = allreduce.Recv(s.ctx, s.group, data, p.rank)
		return data
	}

	data, s.err = s.copier.view(s.tensors[p.tensor], p.off, p.n)
	if s.err == nil && !s.isRoot() {
		s.err = allreduce.Send(s.ctx, s.group, data, s.root)
	}
	return data
}

// scatter fills the pieces of the next sharded tensor, whose index is i, with read. Only the root calls it.
func (s *partStream) scatter(i int, read func([]byte) error) (err error) {
	for err == nil && s.pending() && s.pieces[0].tensor == i {
		s.scatterPiece(func(data []byte) { err = read(data) })
	}
	return cmp.Or(err, s.err)
}

// finishScattering receives the remaining pieces from the root, which sends arbitrary bytes unless it has called
// scatter.
func (s *partStream) finishScattering() error {
	for s.pending() {
		s.scatterPiece(func([]byte) {})
	}
	return s.err
}

// scatterPiece moves the next piece from the root, which calls read for its contents.
func (s *partStream) scatterPiece(read func([]byte)) {
	p := s.pop()
	if p.rank != s.group.Rank() {
		data := s.copier.scratch(p.n)
		read(data)
		s.err = allreduce.Send(s.ctx, s.group, data, p.rank)
		return
	}

	_, s.err = s.copier.fill(s.tensors[p.tensor], p.off, p.n, func(data []byte) error {
		if s.isRoot() {
			read(data)
			return nil
		}
		return allreduce.Recv(s.ctx, s.group, data, s.root)
	})
}
