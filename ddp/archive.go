package ddp

// A checkpoint is a ZIP archive without compression, so that other programs can read it:
//
//	tensors/0, tensors/1, ...   the memory of each tensor; for a sharded one, that of all its parts in order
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

// writeArchive writes a checkpoint, and returns the descriptions of its tensors with their checksums. parts supplies
// the sharded tensors, and may be nil if there are none.
func writeArchive(w io.Writer, step int, tensors []Tensor, parts *partStream) ([]tensorInfo, error) {
	var copier copier
	defer copier.close()
	archive := zip.NewWriter(w)

	infos := make([]tensorInfo, len(tensors))
	for i, t := range tensors {
		entry, err := archive.CreateHeader(&zip.FileHeader{Name: entryName(i), Method: zip.Store})
		if err != nil {
			return nil, err
		}

		var sum uint32
		write := func(piece []byte) error {
			sum = preempt.UpdateCRC32(sum, piece)
			_, err := entry.Write(piece)
			return err
		}

		if t.isPart() {
			infos[i] = tensorInfo{Name: t.Name, Type: t.Type, Shape: parts.shapes[i], Bytes: parts.sizes[i]}
			infos[i].FromRows = len(parts.shapes[i]) > 1
			err = parts.gather(i, write)
		} else {
			infos[i] = infoOf(t)
			err = copier.export(t, write)
		}
		if err != nil {
			return nil, err
		}
		infos[i].Checksum = sum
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

// readArchive loads a checkpoint of the given size into state, and returns its step. It reads directly into
// the tensors, so they may hold anything after an error. It leaves the parts of sharded tensors to readParts.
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
		if t.isPart() {
			continue
		}

		load := func(read func([]byte) error) error { return copier.fillAll(t, read) }
		if err := readEntry(entries[i], index.Tensors[i], load); err != nil {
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

// readParts sends the sharded tensors of a checkpoint to their ranks. readArchive must have accepted the checkpoint for
// the tensors of the partStream.
func readParts(r io.ReaderAt, size int64, parts *partStream) error {
	index, entries, err := openArchive(r, size)
	if err != nil {
		return err
	}

	for i, info := range index.Tensors {
		if !parts.tensors[i].isPart() {
			continue
		}
		if info.Bytes != parts.sizes[i] {
			return incompatible(fmt.Errorf("it has tensor %v, but the parts have %d bytes", info, parts.sizes[i]))
		}
		if shape := parts.shapes[i]; len(shape) > 1 && len(info.Shape) > 1 && !slices.Equal(shape, info.Shape) {
			return incompatible(fmt.Errorf("it has tensor %v, but the parts add up to the shape %v", info, shape))
		}

		load := func(read func([]byte) error) error { return parts.scatter(i, read) }
		if err := readEntry(entries[i], info, load); err != nil {
			return err
		}
	}
	return nil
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

	saved := manifest{Tensors: slices.Clone(infos)}
	var own manifest
	for i, t := range tensors {
		own.Tensors = append(own.Tensors, infoOf(t))
		if i >= len(infos) {
			continue
		}

		elements := countElements(infos[i].Shape)
		switch {
		// Parts can come from a whole tensor, so a program can shard a tensor that it used to replicate. readParts compares
		// the shapes, because this rank's part may be empty.
		case t.isPart():
			saved.Tensors[i].IsPart = true
			saved.Tensors[i].Total = elements
		case infos[i].FromRows && len(t.Shape) == 1:
			saved.Tensors[i].Shape = []int{elements}
		}
	}
	if got, want, differ := firstDifference(saved, own); differ {
		if totalsDiffer(saved, own) {
			return nil, fmt.Errorf("the file does not fit the program: it has %s, but the state has %s; %s; "+
				"for another model, use another directory", got, want, totalAdvice)
		}
		return nil, incompatible(fmt.Errorf("it has %s, but the state has %s", got, want))
	}
	return tensors, nil
}

// readEntry verifies the tensor that info describes while load reads all of it. Each call of read fills its argument
// with the next bytes.
func readEntry(entry *zip.File, info tensorInfo, load func(read func([]byte) error) error) error {
	r, err := entry.OpenRaw()
	if err != nil {
		return damaged(err)
	}

	var sum uint32
	err = load(func(piece []byte) error {
		if _, err := io.ReadFull(r, piece); err != nil {
			return damaged(fmt.Errorf("tensor %q: %w", info.Name, err))
		}
		sum = preempt.UpdateCRC32(sum, piece)
		return nil
	})
	if err != nil {
		return err
	}

	if sum != info.Checksum {
		return damaged(fmt.Errorf("tensor %q has the checksum %08x, want %08x", info.Name, sum, info.Checksum))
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
