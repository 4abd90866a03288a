package ddp

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
)

// A manifest describes a rank's settings and tensors. Its fields are exported for package gob.
type manifest struct {
	Settings []string
	Tensors  []tensorInfo
	Restorer bool
}

// A tensorInfo describes a tensor without its contents.
type tensorInfo struct {
	Name, Type string
	Shape      []int
	Bytes      int
	Local      bool
	Checksum   uint32 // only in the divergence check
}

func infoOf(t Tensor) tensorInfo {
	return tensorInfo{Name: t.Name, Type: t.Type, Shape: t.Shape, Bytes: t.memory().Len(), Local: t.Local}
}

func (t tensorInfo) String() string {
	local := ""
	if t.Local {
		local = ", local"
	}
	return fmt.Sprintf("%q %s%v (%d bytes%s)", t.Name, t.Type, t.Shape, t.Bytes, local)
}

// transfer copies state from the most senior rank to the ranks that set wanted. All ranks must call it.
// It reports whether this rank now has the source's state, which it may have despite an error.
func (j *Job) transfer(ctx context.Context, state State, wanted bool) (copied bool, err error) {
	if j.size == 1 {
		return true, nil
	}

	root := j.senior()
	isSource := j.rank == root
	receives := wanted && !isSource
	restorer, isRestorer := state.(Restorer)

	// A Restorer takes whatever the source has. Any other receiver must have the same tensors already.
	var tensors []Tensor
	if isSource || (receives && !isRestorer) {
		if tensors, err = state.Tensors(); err != nil {
			return false, err
		}
	}

	own := j.newManifest(tensors)
	own.Restorer = isRestorer
	source, err := j.broadcastManifest(ctx, own, root)
	if err != nil {
		return false, err
	}

	var difference error
	if receives {
		difference = j.compareManifests(own, source, root)
	}
	if err := j.shareDifferences(ctx, difference); err != nil {
		return false, err
	}

	// Receiving into a copy keeps this rank's state intact if the source fails during the broadcast.
	var copier copier
	defer copier.close()

	var packed []byte
	if isSource {
		if packed, err = pack(&copier, tensors); err != nil {
			return false, err
		}
	}
	if packed, err = allreduce.BroadcastBytes(ctx, j.group, packed, root); err != nil {
		return false, err
	}

	if receives {
		received, err := unpack(source.Tensors, packed)
		if err != nil {
			return false, err
		}
		for i, t := range tensors { // a Restorer has none
			if err := copier.write(t, received[i].Data); err != nil {
				return false, err // this rank fails, so its partial state cannot become a source
			}
		}
		if isRestorer {
			difference = j.restore(restorer, received, root)
		}
	}

	// Restore may have failed on some ranks. The source's manifest decides, so that all ranks take part.
	if source.Restorer {
		err = j.shareDifferences(ctx, difference)
	}
	return difference == nil, err
}

// restore passes the tensors of root to r, and returns its error as a difference between the ranks.
func (j *Job) restore(r Restorer, tensors []Tensor, root int) error {
	if err := r.Restore(tensors); err != nil {
		return fmt.Errorf("%w: rank %d cannot restore the state of rank %d: %w", allreduce.ErrMismatch, j.launchRank, j.launchRankOf(root), err)
	}
	return nil
}

func (j *Job) newManifest(tensors []Tensor) manifest {
	m := manifest{Settings: []string{
		fmt.Sprint("BucketBytes ", j.cfg.BucketBytes),
		fmt.Sprint("BFloat16 ", j.cfg.BFloat16),
		fmt.Sprint("CheckEvery ", j.cfg.CheckEvery),
		fmt.Sprint("MinSize ", j.minSize),
	}}
	for _, t := range tensors {
		m.Tensors = append(m.Tensors, infoOf(t))
	}
	return m
}

// broadcastManifest returns the manifest of root on all ranks.
func (j *Job) broadcastManifest(ctx context.Context, own manifest, root int) (m manifest, err error) {
	var encoded bytes.Buffer
	if j.rank == root {
		if err := gob.NewEncoder(&encoded).Encode(own); err != nil {
			return m, fmt.Errorf("encode the description of the state: %w", err)
		}
	}

	received, err := allreduce.BroadcastBytes(ctx, j.group, encoded.Bytes(), root)
	if err != nil {
		return m, err
	}
	if err := gob.NewDecoder(bytes.NewReader(received)).Decode(&m); err != nil {
		return m, fmt.Errorf("decode the description of the state of rank %d: %w", j.launchRankOf(root), err)
	}
	return m, nil
}

// compareManifests returns an error with the first difference between this rank's manifest and root's.
func (j *Job) compareManifests(own, other manifest, root int) error {
	got, want := own.lines(), other.lines()
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			return fmt.Errorf("%w: rank %d has %s, but rank %d has %s; use the same model and settings on all ranks",
				allreduce.ErrMismatch, j.launchRank, got[i], j.launchRankOf(root), want[i])
		}
	}
	return nil
}

// lines returns one line for each setting and tensor that must be the same on all ranks.
func (m manifest) lines() []string {
	lines := slices.Clone(m.Settings)
	if m.Restorer {
		return append(lines, "a state that implements Restorer")
	}

	for _, t := range m.Tensors {
		lines = append(lines, fmt.Sprint("tensor ", t))
	}

	// The last line makes lists of different lengths differ within the shorter one.
	return append(lines, "no more tensors")
}

// shareDifferences tells all ranks whether any of them has found that it differs from the others. own is
// nil, or wraps ErrMismatch or ErrDiverged. A rank that differs gets own. The others get the error of one
// such rank, which is recoverable if all of these are junior and none has diverged. A rank that has diverged
// has computed gradients from wrong weights, so the state of the others is wrong as well.
func (j *Job) shareDifferences(ctx context.Context, own error) error {
	err := j.exchangeDifferences(ctx, own)
	if own != nil {
		return own // also after a failure, because this rank's state must not become a source
	}
	return err
}

func (j *Job) exchangeDifferences(ctx context.Context, own error) error {
	type finding struct{ differs, diverged bool }
	findings := make([]finding, j.size)
	ownFinding := []finding{{differs: own != nil, diverged: errors.Is(own, ErrDiverged)}}
	if err := allreduce.AllGather(ctx, j.group, findings, ownFinding); err != nil {
		return err
	}

	senior := j.senior()
	outlier, found := j.findOutlier(senior, func(rank int) bool { return findings[rank].differs })
	if !found {
		return nil
	}
	if diverged := slices.IndexFunc(findings, func(f finding) bool { return f.diverged }); diverged >= 0 {
		outlier = diverged // even a junior one, since it fails the whole job
	}

	var text []byte
	if j.rank == outlier {
		text = []byte(own.Error())
	}
	text, err := allreduce.BroadcastBytes(ctx, j.group, text, outlier)
	if err != nil {
		return err
	}

	remote := &remoteError{text: string(text), kind: allreduce.ErrMismatch}
	if findings[outlier].diverged {
		remote.kind = ErrDiverged
	} else if j.isJunior(outlier, senior) {
		return dropping(remote)
	}
	return remote
}

// A remoteError is the error of another rank. Its text includes that of kind.
type remoteError struct {
	text string
	kind error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.kind }

// padded returns the space that a packed tensor of n bytes takes. It keeps the next one aligned for
// the largest element type, complex128.
func padded(n int) int {
	const alignment = 16
	return (n + alignment - 1) / alignment * alignment
}

// pack returns the contents of the tensors in one slice.
func pack(c *copier, tensors []Tensor) ([]byte, error) {
	size := 0
	for _, t := range tensors {
		size += padded(t.memory().Len())
	}

	packed := make([]byte, size)
	unfilled := packed
	for _, t := range tensors {
		n := t.memory().Len()
		if err := c.read(unfilled[:n], t, 0); err != nil {
			return nil, err
		}
		unfilled = unfilled[padded(n):]
	}
	return packed, nil
}

// unpack returns views of the tensors in packed. Both arguments come from another process.
func unpack(infos []tensorInfo, packed []byte) ([]Tensor, error) {
	tensors := make([]Tensor, len(infos))
	for i, t := range infos {
		// The comparison of Bytes itself keeps padded from overflowing.
		fits := t.Bytes >= 0 && t.Bytes <= len(packed) && padded(t.Bytes) <= len(packed)
		negativeShape := slices.ContainsFunc(t.Shape, func(n int) bool { return n < 0 })
		if !fits || negativeShape {
			return nil, fmt.Errorf("received the invalid tensor %v with %d bytes of the state left", t, len(packed))
		}

		tensors[i] = Tensor{Name: t.Name, Type: t.Type, Shape: t.Shape, Data: packed[:t.Bytes:t.Bytes], Local: t.Local}
		packed = packed[padded(t.Bytes):]
	}

	if len(packed) > 0 {
		return nil, fmt.Errorf("received %d bytes of state that belong to no tensor", len(packed))
	}
	return tensors, nil
}
