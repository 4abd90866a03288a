package ddp

// A checkpoint is a ZIP archive without compression, so that other programs can read it:
//
//	tensors/0, tensors/1, ...   the memory of each tensor
//	index.json                  the step, and the description and CRC-32 of each tensor
//
// ZIP itself stores a CRC-32 of the index, so every byte that a job uses is covered by a checksum. The index
// comes last, because the tensors' checksums are known only after they have been written.

import (
	"archive/zip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
)

const (
	archiveVersion = 1
	indexName      = "index.json"
)

// An archiveIndex is the contents of index.json.
type archiveIndex struct {
	Version int
	Step    int
	Tensors []tensorInfo // the names have Go's escape sequences, because JSON would replace invalid UTF-8
}

func entryName(i int) string { return "tensors/" + strconv.Itoa(i) }

// writeArchive writes a checkpoint, and returns what describeContents would for its tensors.
func writeArchive(w io.Writer, step int, tensors []Tensor) ([]tensorInfo, error) {
	var copier copier
	defer copier.close()
	archive := zip.NewWriter(w)

	infos := make([]tensorInfo, len(tensors))
	for i, t := range tensors {
		entry, err := archive.CreateHeader(&zip.FileHeader{Name: entryName(i), Method: zip.Store})
		if err != nil {
			return nil, err
		}
		infos[i] = infoOf(t)
		if infos[i].Checksum, err = writeTensor(entry, t, &copier); err != nil {
			return nil, err
		}
	}

	index := archiveIndex{Version: archiveVersion, Step: step, Tensors: slices.Clone(infos)}
	for i, info := range infos {
		quoted := strconv.Quote(info.Name)
		index.Tensors[i].Name = quoted[1 : len(quoted)-1]
	}
	entry, err := archive.CreateHeader(&zip.FileHeader{Name: indexName, Method: zip.Store})
	if err != nil {
		return nil, err
	}
	if err := json.NewEncoder(entry).Encode(index); err != nil {
		return nil, err
	}
	return infos, archive.Close()
}

// writeTensor writes the contents of t, and returns their checksum.
func writeTensor(w io.Writer, t Tensor, c *copier) (sum uint32, err error) {
	m := t.memory()
	for off := 0; off < m.Len(); off += pieceBytes {
		piece := hostPiece(m, off, c)
		if m.Kind() == mem.OnDevice {
			if err := c.read(piece, t, off); err != nil {
				return 0, err
			}
		}

		sum = preempt.UpdateCRC32(sum, piece)
		if _, err := w.Write(piece); err != nil {
			return 0, err
		}
	}
	return sum, nil
}

// hostPiece returns the piece of m that starts at off or, if m is on a device, scratch memory of that size.
func hostPiece(m mem.Memory, off int, c *copier) []byte {
	n := min(m.Len()-off, pieceBytes)
	if m.Kind() == mem.OnDevice {
		return c.scratch(n)
	}
	return m.Slice(off, n).Bytes()
}

// readArchive loads a checkpoint of the given size into state, and returns its step. It reads directly into
// the tensors, so they may hold anything after an error.
func readArchive(r io.ReaderAt, size int64, state State) (step int, err error) {
	index, entries, err := openArchive(r, size)
	if err != nil {
		return 0, err
	}

	restorer, isRestorer := state.(Restorer)
	var tensors []Tensor
	if isRestorer {
		tensors, err = allocateAll(restorer, index.Tensors)
	} else {
		tensors, err = matchingTensors(state, index.Tensors)
	}
	if err != nil {
		return 0, err
	}

	var copier copier
	defer copier.close()
	for i, t := range tensors {
		if err := readTensor(entries[i], t, index.Tensors[i].Checksum, &copier); err != nil {
			return 0, err
		}
	}

	if isRestorer {
		if err := restorer.Restore(tensors); err != nil {
			return 0, incompatible(err)
		}
	}
	return index.Step, nil
}

// openArchive returns the index of a checkpoint, and an entry of the right size for each of its tensors.
func openArchive(r io.ReaderAt, size int64) (index archiveIndex, entries []*zip.File, err error) {
	archive, err := zip.NewReader(r, size)
	if err != nil {
		return index, nil, damaged(err)
	}
	if err := checkEntries(archive.File, size); err != nil {
		return index, nil, damaged(err)
	}

	last := len(archive.File) - 1
	index, err = readIndex(archive.File[last])
	if err != nil {
		return index, nil, damaged(err)
	}
	if index.Version != archiveVersion {
		return index, nil, fmt.Errorf("it has format version %d, want %d; use the release of Ringo that wrote it",
			index.Version, archiveVersion)
	}

	entries = archive.File[:last]
	if err := index.validate(entries); err != nil {
		return index, nil, damaged(err)
	}
	return index, entries, nil
}

// checkEntries checks the names of an archive's entries, and that they fit in its size. That limits the memory
// for which a damaged file can ask.
func checkEntries(entries []*zip.File, size int64) error {
	last := len(entries) - 1
	if last < 0 || entries[last].Name != indexName {
		return errors.New("it does not end with " + indexName)
	}

	left := uint64(size)
	for i, entry := range entries {
		if i < last && entry.Name != entryName(i) {
			return fmt.Errorf("it has the entry %q, want %q", entry.Name, entryName(i))
		}
		if entry.Method != zip.Store || entry.UncompressedSize64 > left {
			return fmt.Errorf("entry %q is compressed or too large", entry.Name)
		}
		left -= entry.UncompressedSize64
	}
	return nil
}

func readIndex(entry *zip.File) (index archiveIndex, err error) {
	r, err := entry.Open()
	if err != nil {
		return index, err
	}
	defer r.Close()

	text, err := io.ReadAll(r) // verifies the checksum at the end
	if err != nil {
		return index, err
	}
	if err := json.Unmarshal(text, &index); err != nil {
		return index, err
	}

	for i, info := range index.Tensors {
		if index.Tensors[i].Name, err = strconv.Unquote(`"` + info.Name + `"`); err != nil {
			return index, fmt.Errorf("name %q: %w", info.Name, err)
		}
	}
	return index, nil
}

// validate checks that the index describes the given entries.
func (x archiveIndex) validate(entries []*zip.File) error {
	if x.Step < 0 {
		return fmt.Errorf("its step is %d", x.Step)
	}

	hasSize := func(t tensorInfo, entry *zip.File) bool { return uint64(t.Bytes) == entry.UncompressedSize64 }
	if !slices.EqualFunc(x.Tensors, entries, hasSize) {
		return errors.New("its entries differ from " + indexName)
	}
	return manifest{Tensors: x.Tensors}.validate()
}

// allocateAll returns new memory for the described tensors.
func allocateAll(r Restorer, infos []tensorInfo) (tensors []Tensor, err error) {
	tensors = make([]Tensor, len(infos))
	for i, info := range infos {
		if tensors[i], err = allocateTensor(r, info); err != nil {
			return nil, incompatible(err)
		}
	}
	return tensors, nil
}

// matchingTensors returns the tensors of state, if they are the described ones.
func matchingTensors(state State, infos []tensorInfo) ([]Tensor, error) {
	tensors, err := state.Tensors()
	if err != nil {
		return nil, err
	}

	saved := manifest{Tensors: infos}
	var own manifest
	for _, t := range tensors {
		own.Tensors = append(own.Tensors, infoOf(t))
	}
	if got, want, differ := firstDifference(saved, own); differ {
		return nil, incompatible(fmt.Errorf("it has %s, but the state has %s", got, want))
	}
	return tensors, nil
}

// readTensor fills t from entry, whose contents must have the checksum want.
func readTensor(entry *zip.File, t Tensor, want uint32, c *copier) error {
	r, err := entry.OpenRaw()
	if err != nil {
		return damaged(err)
	}

	var sum uint32
	m := t.memory()
	for off := 0; off < m.Len(); off += pieceBytes {
		piece := hostPiece(m, off, c)
		if _, err := io.ReadFull(r, piece); err != nil {
			return damaged(fmt.Errorf("tensor %q: %w", t.Name, err))
		}
		sum = preempt.UpdateCRC32(sum, piece)

		if m.Kind() == mem.OnDevice {
			if err := c.write(t, off, piece); err != nil {
				return err
			}
		}
	}

	if sum != want {
		return damaged(fmt.Errorf("tensor %q has the checksum %08x, want %08x", t.Name, sum, want))
	}
	return nil
}

func damaged(cause error) error {
	return fmt.Errorf("the file is damaged: %w; restore it, or move it away to resume from the checkpoint before it", cause)
}

func incompatible(cause error) error {
	return fmt.Errorf("the file does not fit the program: %w; use the model and the sampler that wrote it, "+
		"or another directory", cause)
}
