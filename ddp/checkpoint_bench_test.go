package ddp

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const (
	benchRanks    = 4
	benchDiskRate = 50e6 // bytes per second for each rank
)

// A limitedFile takes at least as long for a write as a disk with benchDiskRate.
type limitedFile struct{ file io.Writer }

func (f limitedFile) Write(b []byte) (int, error) {
	limit := time.After(time.Duration(float64(len(b)) / benchDiskRate * float64(time.Second)))
	n, err := f.file.Write(b)
	<-limit
	return n, err
}

// A timeTable holds the times that the leader has measured, by the name of their metric.
type timeTable map[string][]time.Duration

// measure adds the time from the moment that all ranks begin f until all have finished it.
func (times timeTable) measure(ctx context.Context, b *testing.B, j *Job, name string, f func()) {
	require.NoError(b, j.group.Barrier(ctx))
	start := time.Now()
	f()
	require.NoError(b, j.group.Barrier(ctx))
	if j.IsLeader() {
		times[name] = append(times[name], time.Since(start))
	}
}

// BenchmarkCheckpoint saves a sharded state on four ranks, whose writes are limited to the same rate. It reports medians
// of these times, which it measures in turn:
//
//	copy     all ranks copy their parts to memory that they have used before
//	stall    StartCheckpoint and the following Next; first-stall is that of the first call, which allocates the copy
//	shared   Checkpoint in a directory that the ranks share
//	private  Checkpoint if each rank has its own directory, so that one rank writes all parts
func BenchmarkCheckpoint(b *testing.B) {
	for _, mib := range []int{16, 1024} {
		b.Run(fmt.Sprint(mib, "MiB"), func(b *testing.B) {
			times := timeTable{}
			dir := testenv.TempDir(b)
			newCluster(b, Config{}, allreducetest.Timeout(time.Hour), logTo(io.Discard)).run(benchRanks, func(ctx context.Context, j *Job) {
				benchmarkRank(ctx, b, j, dir, mib<<20/benchRanks, times)
			})

			b.ReportMetric(0, "ns/op")
			for name, samples := range times {
				slices.Sort(samples)
				b.ReportMetric(samples[len(samples)/2].Seconds()*1e3, name+"-ms")
			}
		})
	}
}

func benchmarkRank(ctx context.Context, b *testing.B, j *Job, shared string, size int, times timeTable) {
	part := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(j.Rank())}).Read(part) // it never fails
	spare := slices.Clone(part)
	state := Tensors{NewTensor("part", part).Part(j.Rank()*size, benchRanks*size)}
	dirs := map[string]string{"shared": shared, "private": testenv.TempDir(b)}

	j.wrapFile = func(file io.Writer) io.Writer { return limitedFile{file} }
	require.NoError(b, j.Resume(ctx, shared, state))
	require.NoError(b, j.Next(ctx, state))

	stall := func(name string) {
		j.EndStep()
		j.checkpoints.dir = checkpointDir(shared)
		times.measure(ctx, b, j, name, func() {
			require.NoError(b, j.StartCheckpoint(ctx, state))
			require.NoError(b, j.Next(ctx, state))
		})
		require.NoError(b, j.WaitCheckpoint(ctx))
	}

	stall("first-stall")
	for range b.N {
		times.measure(ctx, b, j, "copy", func() { preempt.Copy(spare, part) })
		stall("stall")

		for _, name := range []string{"shared", "private"} {
			j.EndStep()
			j.checkpoints.dir = checkpointDir(dirs[name])
			times.measure(ctx, b, j, name, func() { require.NoError(b, j.Checkpoint(ctx, state)) })
		}
	}
}
