package ddp

// An archive is a ZIP file without compression, so that other programs can read it:
//
//	tensors/0, tensors/1, ...   the memory of each tensor; for a sharded one, that of all its parts in order
//	index.json                  the step, and the description and CRC-32 of each tensor
//
// A checkpoint of version 1 is one archive. One of version 2 is a directory with an archive, and with a file of parts for each
// rank that has any. The entry of a sharded tensor is then empty, and the index says where its parts are.
// docs/reference/checkpoints.md has the details.
//
// ZIP itself stores a CRC-32 of the index, so every byte that a job uses is covered by a checksum.

import (
	"archive/zip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
)

const (
	// An archive gets the lowest version that can describe it, so that earlier releases open it if they can.
	selfContainedVersion = 1
	partFilesVersion     = 2

	indexName   = "index.json"
	archiveName = "main.zip" // in a checkpoint that is a directory
)

// An archiveIndex is the contents of index.json.
type archiveIndex struct {
	Version int
	Step    int
	Tensors []tensorInfo // the names have Go's escape sequences, because JSON would replace invalid UTF-8
}

// A storedPart says where the next bytes of a tensor are.
type storedPart struct {
	File          string // in the checkpoint's directory
	Offset, Bytes int
}

func entryName(i int) string { return "tensors/" + strconv.Itoa(i) }

// partFilePattern matches the results of partFileName.
const partFilePattern = "parts-*.bin"

func partFileName(rank int) string { return fmt.Sprintf("parts-%d.bin", rank) }

// entryBytes returns the size of the tensor's entry in the archive.
func (info tensorInfo) entryBytes() int {
	if len(info.Parts) > 0 {
		return 0
	}
	return info.Bytes
}

// writeArchive writes an archive with the described tensors. It calls contents for each one whose entry is not empty.
func writeArchive(w io.Writer, step int, infos []tensorInfo, contents func(i int, entry io.Writer) error) error {
	archive := zip.NewWriter(w)
	index := archiveIndex{Version: selfContainedVersion, Step: step, Tensors: slices.Clone(infos)}

	for i, info := range infos {
		entry, err := archive.CreateRaw(entryHeader(i, info))
		if err == nil && info.entryBytes() > 0 {
			err = contents(i, entry)
		}
		if err != nil {
			return err
		}

		quoted := strconv.Quote(info.Name)
		index.Tensors[i].Name = quoted[1 : len(quoted)-1]
		if len(info.Parts) > 0 {
			index.Version = partFilesVersion
		}
	}

	entry, err := archive.CreateHeader(&zip.FileHeader{Name: indexName, Method: zip.Store})
	if err != nil {
		return err
	}
	if err := json.NewEncoder(entry).Encode(index); err != nil {
		return err
	}
	return archive.Close()
}

// entryHeader returns a complete header, with which package zip does not compute the checksum again.
func entryHeader(i int, info tensorInfo) *zip.FileHeader {
	const (
		zipVersion = 20
		// With this flag, the sizes follow the contents, where they have room for 4 GiB and more.
		hasDataDescriptor = 0x8
	)

	header := &zip.FileHeader{Name: entryName(i), Method: zip.Store, Flags: hasDataDescriptor}
	header.CreatorVersion = zipVersion
	header.ReaderVersion = zipVersion
	if size := uint64(info.entryBytes()); size > 0 {
		header.CRC32 = info.Checksum
		header.CompressedSize64 = size
		header.UncompressedSize64 = size
	}
	return header
}

// An archive is the checked table of contents of a file.
type archive struct {
	archiveIndex
	entries   []*zip.File    // by tensor, each with the size that the index gives
	partBytes map[string]int // the size of each file of parts
	digest    uint32         // of the index, which includes the checksums of all tensors
}

// readArchive reads the table of contents of a file with the given size.
func readArchive(r io.ReaderAt, size int64) (*archive, error) {
	file, err := zip.NewReader(r, size)
	if err != nil {
		return nil, damaged(err)
	}
	if err := checkEntries(file.File, size); err != nil {
		return nil, damaged(err)
	}

	last := len(file.File) - 1
	a := &archive{entries: file.File[:last], digest: file.File[last].CRC32}
	a.archiveIndex, err = readIndex(file.File[last])
	if err != nil {
		return nil, damaged(err)
	}
	if a.Version != selfContainedVersion && a.Version != partFilesVersion {
		return nil, fmt.Errorf("it has format version %d, want at most %d; use the release of Ringo that wrote it",
			a.Version, partFilesVersion)
	}

	if err := a.validate(); err != nil {
		return nil, damaged(err)
	}
	a.partBytes, err = sizesOfPartFiles(a.Tensors)
	if err != nil {
		return nil, damaged(err)
	}
	return a, nil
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

// validate checks that the index describes the entries.
func (a *archive) validate() error {
	if a.Step < 0 {
		return fmt.Errorf("its step is %d", a.Step)
	}

	hasSize := func(t tensorInfo, entry *zip.File) bool { return uint64(t.entryBytes()) == entry.UncompressedSize64 }
	if !slices.EqualFunc(a.Tensors, a.entries, hasSize) {
		return errors.New("its entries differ from " + indexName)
	}
	return manifest{Tensors: a.Tensors}.validate()
}

// sizesOfPartFiles checks that the parts add up to their tensors, and that those in one file follow each other. A
// damaged index therefore cannot ask for more memory than the files have bytes.
func sizesOfPartFiles(infos []tensorInfo) (map[string]int, error) {
	sizes := map[string]int{}
	for _, info := range infos {
		left := info.Bytes - info.entryBytes()
		for _, part := range info.Parts {
			if part.Offset != sizes[part.File] || part.Bytes <= 0 || part.Bytes > left {
				return nil, fmt.Errorf("tensor %q has a part of %d bytes at offset %d of %q", info.Name, part.Bytes, part.Offset, part.File)
			}
			sizes[part.File] += part.Bytes
			left -= part.Bytes
		}
		if left > 0 {
			return nil, fmt.Errorf("the parts of tensor %q lack %d bytes", info.Name, left)
		}
	}
	return sizes, nil
}

func damaged(cause error) error {
	return fmt.Errorf("the file is damaged: %w; restore it, or move it away to resume from the checkpoint before it", cause)
}

func incompatible(cause error) error {
	return fmt.Errorf("the file does not fit the program: %w; use the model and the sampler that wrote it, "+
		"or another directory", cause)
}
