package ddp

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
)

// A CheckpointReader reads one checkpoint of [Job.Checkpoint] or [Job.StartCheckpoint], without a job. It shows each
// sharded tensor whole, and verifies the checksum of every tensor that it reads. It is not safe for concurrent use.
type CheckpointReader struct {
	path    string
	archive *archive
	file    io.ReaderAt // of the archive

	root      *os.Root            // nil unless the checkpoint is a directory
	partFiles map[string]*os.File // those that have been opened, by name
	closers   []io.Closer
}

// OpenCheckpoint opens the latest checkpoint in the directory of a job, or the checkpoint that path itself names. The
// caller must close the reader. The error wraps [fs.ErrNotExist] if there is no checkpoint yet.
//
// It writes nothing, so it does not disturb a job that is running. If that job deletes the checkpoint after writing
// newer ones, the reader keeps working, except on a file system that does not keep open files, such as NFS between
// hosts. Its methods then return errors, and you can open the latest checkpoint again.
func OpenCheckpoint(path string) (*CheckpointReader, error) {
	// A running job may rename or delete a checkpoint while it is being opened, and write another with the same name. An
	// error therefore counts only if the next search finds the very same file.
	var failed fs.FileInfo
	var failure error
	for {
		found, err := findCheckpoint(path)
		if err != nil {
			return nil, fmt.Errorf("ddp: open a checkpoint: %w", err)
		}

		info, err := os.Lstat(found)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case err != nil:
			return nil, fmt.Errorf("ddp: open a checkpoint: %w", err)
		case failed != nil && isUnchanged(failed, info):
			return nil, fmt.Errorf("ddp: open %s: %w", found, failure)
		}

		r, err := openWithParts(found)
		if err == nil {
			return r, nil
		}
		failed = info
		failure = err
	}
}

// isUnchanged reports whether before and after describe one file under one name. A file system may give a new file the
// identity of a deleted one, so it also compares the times.
func isUnchanged(before, after fs.FileInfo) bool {
	return os.SameFile(before, after) && before.Name() == after.Name() && before.ModTime().Equal(after.ModTime())
}

// findCheckpoint returns the path of the checkpoint that the argument of OpenCheckpoint stands for.
func findCheckpoint(path string) (string, error) {
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if !info.IsDir() || isShardedCheckpoint(path) {
		return path, nil
	}

	dir := checkpointDir(path)
	latest, found, err := dir.latest()
	if err != nil {
		return "", err
	}
	if !found {
		return "", fmt.Errorf("%s has no complete checkpoint: %w", path, fs.ErrNotExist)
	}
	return dir.path(latest), nil
}

// isShardedCheckpoint reports whether dir is itself a checkpoint, whatever its name. A job's directory may have an archive
// of the user's with the same name, but no files of parts.
func isShardedCheckpoint(dir string) bool {
	parts, _ := fs.Glob(os.DirFS(dir), partFilePattern) // the pattern is valid
	return len(parts) > 0 && exists(filepath.Join(dir, archiveName))
}

func openWithParts(path string) (*CheckpointReader, error) {
	r, err := openReader(path)
	if err != nil {
		return nil, err
	}
	if err := r.openAllParts(); err != nil {
		r.release()
		return nil, err
	}
	return r, nil
}

// openReader opens the checkpoint at path. It leaves the files of parts until they are needed, because a rank that
// resumes needs only a few of them.
func openReader(path string) (*CheckpointReader, error) {
	r := &CheckpointReader{path: path, partFiles: map[string]*os.File{}}
	if err := r.open(); err != nil {
		r.release()
		return nil, err
	}
	return r, nil
}

func (r *CheckpointReader) open() error {
	f, err := r.openArchive()
	if err != nil {
		return err
	}
	r.file = f
	r.closers = append(r.closers, f)

	info, err := f.Stat()
	if err != nil {
		return err
	}
	r.archive, err = readArchive(f, info.Size())
	return err
}

func (r *CheckpointReader) openArchive() (*os.File, error) {
	info, err := os.Stat(r.path)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		return os.Open(r.path)
	}

	// All files then come from one directory, even if a job renames it, and the index cannot name a file outside it.
	r.root, err = os.OpenRoot(r.path)
	if err != nil {
		return nil, err
	}
	r.closers = append(r.closers, r.root)
	return r.openInRoot(archiveName)
}

// openInRoot opens a file that the checkpoint's directory must have.
func (r *CheckpointReader) openInRoot(name string) (*os.File, error) {
	if r.root == nil {
		return nil, fmt.Errorf("it refers to %q in the directory of its checkpoint; open or copy that whole directory", name)
	}

	f, err := r.root.Open(name)
	if errors.Is(err, fs.ErrNotExist) { // callers take that error to mean that there is no checkpoint yet
		return nil, damaged(fmt.Errorf("it lacks %q", name))
	}
	return f, err
}

func (r *CheckpointReader) openAllParts() error {
	for _, name := range slices.Sorted(maps.Keys(r.archive.partBytes)) {
		if _, err := r.partFile(name); err != nil {
			return err
		}
	}
	return nil
}

// partFile returns the open file of parts with the given name.
func (r *CheckpointReader) partFile(name string) (*os.File, error) {
	if f, isOpen := r.partFiles[name]; isOpen {
		return f, nil
	}

	f, err := r.openInRoot(name)
	if err != nil {
		return nil, err
	}
	r.closers = append(r.closers, f)

	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if want := r.archive.partBytes[name]; info.Size() != int64(want) {
		return nil, damaged(fmt.Errorf("%q has %d bytes, want %d", name, info.Size(), want))
	}

	r.partFiles[name] = f
	return f, nil
}

// Close closes the files of the checkpoint. Closing it again has no effect.
func (r *CheckpointReader) Close() error {
	var errs []error
	for _, c := range r.closers {
		errs = append(errs, c.Close())
	}
	r.closers = nil
	return errors.Join(errs...)
}

// release is Close for a reader that may be nil.
func (r *CheckpointReader) release() {
	if r != nil {
		_ = r.Close() // the files were only read
	}
}

// Path returns the path of the checkpoint's file or directory.
func (r *CheckpointReader) Path() string { return r.path }

// Step returns the value of [Job.Step] at the time of the checkpoint.
func (r *CheckpointReader) Step() int { return r.archive.Step }

// List returns the name, the type and the shape of each tensor, in the order of the state. It reads no data.
func (r *CheckpointReader) List() []Tensor {
	tensors := make([]Tensor, len(r.archive.Tensors))
	for i, info := range r.archive.Tensors {
		tensors[i] = info.view()
		tensors[i].Shape = slices.Clone(info.Shape)
	}
	return tensors
}

// Read fills the given tensors, in host or GPU memory, from those with the same names. It reads no others. If the
// checkpoint has a name several times, the tensors with that name are matched in order.
//
// Read returns [allreduce.ErrInvalid] if the checkpoint lacks a tensor, or has it with another type or shape. A tensor that
// was sharded can also be read with one axis. To keep only a range of a tensor, pass the result of [Tensor.Part]; Read
// still reads the rest, to verify the checksum. After an error, the contents of the tensors are undefined.
func (r *CheckpointReader) Read(tensors ...Tensor) error {
	var copier copier
	defer copier.close()

	unread := map[string][]int{} // the indexes in the checkpoint, by name
	for i, info := range r.archive.Tensors {
		unread[info.Name] = append(unread[info.Name], i)
	}

	for _, t := range tensors {
		indexes := unread[t.Name]
		if len(indexes) == 0 {
			return r.describe(errNoTensor(t.Name))
		}
		unread[t.Name] = indexes[1:]

		off, err := r.archive.Tensors[indexes[0]].locate(t)
		if err == nil {
			err = r.readVerified(&copier, indexes[0], t, off)
		}
		if err != nil {
			return r.describe(err)
		}
	}
	return nil
}

// Bytes returns the memory of the first tensor with the given name, in a new slice. It is for programs that learn
// the types and the shapes from [CheckpointReader.List]. It returns [allreduce.ErrInvalid] if there is no such tensor.
func (r *CheckpointReader) Bytes(name string) ([]byte, error) {
	i := slices.IndexFunc(r.archive.Tensors, func(t tensorInfo) bool { return t.Name == name })
	if i < 0 {
		return nil, r.describe(errNoTensor(name))
	}

	t := r.archive.Tensors[i].view()
	t.Data = make([]byte, r.archive.Tensors[i].Bytes)
	if err := r.Read(t); err != nil {
		return nil, err
	}
	return t.Data, nil
}

func errNoTensor(name string) error {
	return fmt.Errorf("%w: it has no tensor %q; List returns those that it has", allreduce.ErrInvalid, name)
}

func (r *CheckpointReader) describe(err error) error {
	return fmt.Errorf("ddp: read %s: %w", r.path, err)
}

// locate returns the offset in bytes of t in the stored tensor that info describes, or an error if t does not fit there.
func (info tensorInfo) locate(t Tensor) (off int, err error) {
	want := infoOf(t)
	want.Local = info.Local
	if info.seenAs(t).String() != want.String() {
		return 0, fmt.Errorf("%w: it has the tensor %v, but Read has got %v", allreduce.ErrInvalid, info, want)
	}
	if !t.isPart() {
		return 0, nil
	}

	elements := countElements(t.Shape)
	inRange := t.Total > 0 && t.Offset >= 0 && elements >= 0 && elements <= t.Total-t.Offset
	hasOtherRows := elements > 0 && len(t.Shape) > 1 && len(info.Shape) > 1 && !slices.Equal(t.Shape[1:], info.Shape[1:])
	if !inRange || hasOtherRows || want.Bytes != elements*(info.Bytes/t.Total) {
		return 0, fmt.Errorf("%w: its tensor %v has no part of %d bytes with the shape %v from element %d",
			allreduce.ErrInvalid, info, want.Bytes, t.Shape, t.Offset)
	}
	return t.Offset * (info.Bytes / t.Total), nil
}

// readVerified fills t with the bytes from off on of the tensor with the index i, and verifies that whole tensor.
func (r *CheckpointReader) readVerified(copier *copier, i int, t Tensor, off int) error {
	info := r.archive.Tensors[i]
	in, err := r.section(i, 0, info.Bytes)
	if err != nil {
		return err
	}

	if err := in.skip(copier, off); err != nil {
		return err
	}
	if err := copier.fillAll(t, in.read); err != nil {
		return err
	}
	if err := in.skip(copier, info.Bytes-off-t.memory().Len()); err != nil {
		return err
	}
	return info.verify(in.sum)
}

// verify returns an error unless sum is the checksum of the stored tensor.
func (info tensorInfo) verify(sum uint32) error {
	if sum != info.Checksum {
		return damaged(fmt.Errorf("tensor %q has the checksum %08x, want %08x", info.Name, sum, info.Checksum))
	}
	return nil
}

// section returns a reader of n bytes, from off on, of the tensor with the index i.
func (r *CheckpointReader) section(i, off, n int) (*tensorReader, error) {
	info := r.archive.Tensors[i]
	if len(info.Parts) == 0 {
		start, err := r.archive.entries[i].DataOffset()
		if err != nil {
			return nil, damaged(err)
		}
		return &tensorReader{name: info.Name, source: io.NewSectionReader(r.file, start+int64(off), int64(n))}, nil
	}

	var sources []io.Reader
	start := 0 // of the part within the tensor
	for _, part := range info.Parts {
		first := max(off, start)
		end := min(off+n, start+part.Bytes)
		if first < end {
			f, err := r.partFile(part.File)
			if err != nil {
				return nil, err
			}
			sources = append(sources, io.NewSectionReader(f, int64(part.Offset+first-start), int64(end-first)))
		}
		start += part.Bytes
	}
	return &tensorReader{name: info.Name, source: io.MultiReader(sources...)}, nil
}

// A tensorReader reads consecutive bytes of a stored tensor.
type tensorReader struct {
	name   string
	source io.Reader
	sum    uint32 // of the bytes so far
}

// read fills piece with the next bytes.
func (t *tensorReader) read(piece []byte) error {
	_, err := io.ReadFull(t.source, piece)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return damaged(fmt.Errorf("tensor %q: %w", t.name, err))
	}
	if err != nil {
		return fmt.Errorf("tensor %q: %w", t.name, err)
	}

	t.sum = preempt.UpdateCRC32(t.sum, piece)
	return nil
}

// skip reads n bytes only for their checksum.
func (t *tensorReader) skip(copier *copier, n int) error {
	for ; n > 0; n -= pieceBytes {
		if err := t.read(copier.scratch(min(n, pieceBytes))); err != nil {
			return err
		}
	}
	return nil
}
