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
	Stale    string // describes a tensor that seems to have moved; see viewWatch
}

// A tensorInfo describes a tensor without its contents.
type tensorInfo struct {
	Name, Type string
	Shape      []int
	Bytes      int
	Local      bool
	Checksum   uint32 // only if the contents are being compared

	// FromRows marks a tensor in a checkpoint that has got its axes from those of its parts. Like any other sharded
	// tensor, it can be loaded into a whole tensor with one axis.
	FromRows bool `json:",omitempty"`

	// Parts says where a checkpoint has the tensor's bytes, if they are not in its archive.
	Parts []storedPart `json:",omitempty"`

	// These describe a part. A checkpoint has only whole tensors.
	IsPart bool `json:"-"`
	Total  int  `json:"-"`
}

func infoOf(t Tensor) tensorInfo {
	return tensorInfo{
		Name:   t.Name,
		Type:   t.Type,
		Shape:  t.Shape,
		Bytes:  t.memory().Len(),
		Local:  t.Local,
		IsPart: t.isPart(),
		Total:  t.Total,
	}
}

// String describes what must be the same on all ranks, which excludes the size of a part.
func (info tensorInfo) String() string {
	if info.IsPart {
		return fmt.Sprintf("%q %s (sharded, %d elements in total)", info.Name, info.Type, info.Total)
	}

	local := ""
	if info.Local {
		local = ", local"
	}
	return fmt.Sprintf("%q %s%v (%d bytes%s)", info.Name, info.Type, info.Shape, info.Bytes, local)
}

// equal reports whether info and other describe the same contents.
func (info tensorInfo) equal(other tensorInfo) bool {
	return info.Checksum == other.Checksum && info.Bytes == other.Bytes && info.String() == other.String()
}

// view returns a tensor without memory.
func (info tensorInfo) view() Tensor {
	return Tensor{Name: info.Name, Type: info.Type, Shape: info.Shape, Local: info.Local}
}

func (j *Job) newManifest(tensors []Tensor) manifest {
	m := manifest{Settings: []string{
		fmt.Sprint("BucketBytes ", j.cfg.BucketBytes),
		fmt.Sprint("BFloat16 ", j.cfg.BFloat16),
		fmt.Sprint("Quantized ", j.cfg.Quantized),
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
	return m, m.validate()
}

// validate checks a manifest that comes from another process.
func (m manifest) validate() error {
	const maxBytes = 1 << 44 // beyond any memory, but below the size at which make panics
	for _, t := range m.Tensors {
		if t.Bytes < 0 || int64(t.Bytes) > maxBytes || slices.ContainsFunc(t.Shape, func(n int) bool { return n < 0 }) {
			return fmt.Errorf("received the invalid tensor %v", t)
		}
	}
	return nil
}

// compareManifests returns an error with the first difference between this rank's manifest and root's.
func (j *Job) compareManifests(own, other manifest, root int) error {
	got, want, differ := firstDifference(own, other)
	if !differ {
		return nil
	}

	advice := partAdvice
	if totalsDiffer(own, other) {
		advice = totalAdvice
	}
	return fmt.Errorf("%w: rank %d has %s, but rank %d has %s; use the same model and settings on all ranks; %s",
		allreduce.ErrMismatch, j.launchRank, got, j.launchRankOf(root), want, advice)
}

// totalAdvice ends the errors about a sharded tensor with another number of elements.
const totalAdvice = "the total of a sharded tensor must not depend on the number of ranks; compute a rank's own values " +
	"from the step, or keep them in a fixed number of slots that the ranks divide"

// totalsDiffer reports whether the first tensors in which two manifests differ are parts with different totals.
func totalsDiffer(a, b manifest) bool {
	for i := range min(len(a.Tensors), len(b.Tensors)) {
		if x, y := a.Tensors[i], b.Tensors[i]; x.String() != y.String() {
			return x.IsPart && y.IsPart && x.Name == y.Name && x.Total != y.Total
		}
	}
	return false
}

// firstDifference returns the first lines in which two manifests differ.
func firstDifference(a, b manifest) (inA, inB string, differ bool) {
	linesA, linesB := a.lines(), b.lines()
	for i := range min(len(linesA), len(linesB)) {
		if linesA[i] != linesB[i] {
			return linesA[i], linesB[i], true
		}
	}
	return "", "", false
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

	// If one rank has more tensors than another, its first extra tensor is compared with this line, so
	// firstDifference needs no special case for lists of different lengths.
	return append(lines, "no more tensors")
}

// shareDifferences tells all ranks whether any of them has found that it differs from the others. own is this
// rank's finding: nil, or an error that wraps ErrMismatch or ErrDiverged.
//
// A rank that differs returns own. The others return the error of one such rank. Their error is recoverable, so
// that they continue, if all ranks that differ are junior and none has diverged. A rank that has diverged has
// computed gradients from wrong weights, so the state of the others is wrong as well.
func (j *Job) shareDifferences(ctx context.Context, own error) error {
	err := j.exchangeDifferences(ctx, own)
	if own != nil {
		return own // even if the exchange has failed: this rank must leave, or its state might become a source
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
