package pipeline

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// These constants limit the size in bytes of the host copy of device buffers in collectives without blocks. A
// larger job is split into segments, which run one after another as collectives of their own.
const (
	maxSegmentWithinHost = 64 << 20

	// Between hosts, the pipeline drains after each segment. With segments of 64 MiB, that made a quantized sum on an H200
	// take 1.4 times as long. Such a job needs a host copy only if it falls back to HostReduction.
	maxSegmentBetweenHosts = 256 << 20
)

// segmentSize returns the number of bytes of j to run at a time, or 0 for all of them. It splits every job that
// might need a host copy if its buffers were on a GPU, even if they are in host memory. All ranks must split a
// job alike, and a rank does not know what kind of memory its peers use.
func segmentSize(j *job.Job, withinHost bool) int {
	layout := &j.Layout
	size := layout.Count * layout.Elem
	if size <= maxSegmentWithinHost || layout.Collective.HasBlocks() {
		return 0
	}
	if withinHost {
		return maxSegmentWithinHost
	}

	// Hierarchical plans run whole, because every segment would wait for a trip through all hosts.
	sched := j.Program.Schedule
	runsWhole := sched.Hierarchical() && sched.Mixed()
	if size > maxSegmentBetweenHosts && j.Wire != nil && !runsWhole {
		return maxSegmentBetweenHosts
	}
	return 0
}

// runSegments runs j, which has no blocks, in segments of at most Method.SegmentSize bytes.
func (r *Runner) runSegments(ctx context.Context, j *job.Job) error {
	segments := j.Split(j.Method.SegmentSize)
	for i, segment := range segments {
		off := segment.First * j.Layout.Elem
		segment.Inherit(j)
		segment.Method = r.Selector().Select(segment.Job)
		segment.Source = j.Source.From(off)
		segment.Result = j.Result.From(off)
		segment.OnDevice = j.OnDevice
		segment.WaitEvent = j.WaitEvent
		if i == len(segments)-1 { // the event stands for the whole result
			segment.DoneEvent = j.DoneEvent
		}

		err := r.Run(ctx, segment.Job)
		segment.ClearBuffers() // j caches its segments
		if err != nil {
			return err
		}
	}
	return nil
}
