package pipeline

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
)

// runHierarchical runs a program that consists of one flow between shared-memory parts. Host buffers
// that are not shared or need conversion are copied to and from shared memory while the flow runs.
func (r *Runner) runHierarchical(ctx context.Context, j *Job) (err error) {
	if j.OnDevice && j.Wire != nil {
		return r.devices.runOnHost(ctx, j)
	}
	if r.connected != j.Program { // connect before local ranks start to wait for this one
		if err := r.Connect(ctx, j.Program.Peers); err != nil {
			return err
		}
	}
	k := j
	if !j.OnDevice && (j.Wire != nil || !r.node.IsShared(j)) {
		if k, err = r.hostCopy.Stage(j.OnWire(), nil); err != nil {
			return err
		}
		k.Inherit(j)
	}
	ready, err := r.node.Begin(ctx, k)
	if !ready && err == nil {
		return r.devices.runOnHost(ctx, j)
	}
	if err != nil {
		return err
	}
	defer r.node.HandleFailure(&err)
	f := &r.loop.feeder
	if !j.OnDevice {
		*f = feeder{node: r.node, job: j, shared: k, partition: partitionOf(k, r.cfg.SubChunk)}
		defer func() { *f = feeder{} }()
	}
	p := r.node.Program()
	for i := range p.Parts {
		if part := &p.Parts[i]; part.Flow == nil {
			err = r.node.RunOps(ctx, part.SharedOps)
		} else {
			err = r.runFlow(ctx, k, p, part.Flow)
			r.node.EndProgress(f.partition.windows + feederLead)
		}
		if err != nil {
			return err
		}
	}
	r.node.End()
	for f.drained < f.partition.windows {
		f.drain()
	}
	return nil
}

// A feeder does the local work of a hierarchical flow whenever the loop would otherwise wait for the
// network. It copies the input to shared memory, admits the windows that all local ranks have filled,
// and copies out those that they have all completed. The zero value is inactive.
//
// A rank with progress p has filled the windows before p and completed those before p-feederLead. It
// blocks on its local peers only while it has no window in flight, and they need only earlier windows
// to catch up, so the wait cannot deadlock.
type feeder struct {
	node        *intranode.Node
	job, shared *Job // the same job if its buffers are used in place
	partition   partition

	progress, admitted, drained int // windows
}

// feederLead is the number of incomplete windows that may be filled. Filling further ahead would delay
// the first messages and evict the data from the cache.
const feederLead = 2

// admits reports whether window w may start.
func (f *feeder) admits(w int) bool { return f.node == nil || w < f.admitted }

// step does one piece of work, given the number of windows that the flow has completed. It returns
// false if the loop should wait for the transport.
func (f *feeder) step(ctx context.Context, completed int) (bool, error) {
	if f.node == nil {
		return false, nil
	}
	windows, progress := f.partition.windows, f.node.Progress()
	switch {
	case f.admitted < min(progress, windows):
		f.admitted++
	case f.progress < completed+feederLead && (f.progress == f.admitted || f.progress >= windows):
		f.copyWindow(f.progress, copyInput, f.shared, f.job)
		f.progress++
		f.node.SetProgress(f.progress)
	case f.drained < progress-feederLead:
		f.drain()
	case completed == f.admitted && completed < windows:
		return true, f.node.WaitProgress(ctx, completed+1)
	default:
		return false, nil
	}
	return true, nil
}

// drain copies the next window of the result to the caller's buffer.
func (f *feeder) drain() {
	f.copyWindow(f.drained, copyResult, f.job, f.shared)
	f.drained++
}

// copyWindow calls transfer for window w of every chunk, unless the buffers are used in place.
func (f *feeder) copyWindow(w int, transfer func(dst *Job, to int, src *Job, from, n int), dst, src *Job) {
	if dst == src {
		return
	}
	p := &f.partition
	size := subChunksPerWindow * p.subChunkSize
	for c := range p.Chunks {
		if n := min(size, p.Len(c)-w*size); n > 0 {
			first := (p.Offset(c) + w*size) / p.Elem
			transfer(dst, first, src, first, n/p.Elem)
		}
	}
}
