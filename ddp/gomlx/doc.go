// Package gomlx makes a GoMLX program data-parallel. Apart from the import, three lines change:
//
//	backend, err := gomlx.Wrap(compute.New())
//	defer backend.Close()
//	_, err = loop.RunSteps(backend.Shard(loop, gomlx.Epochs(dataset)), steps)
//
// The program then gives the result of one process on the whole batch, up to the order of
// floating-point additions, on any number of ranks. After failures, it gives the result of one process that was
// stopped and resumed. That takes three rules:
//
//   - Declare what the program remembers, with [Backend.Resume].
//   - Make the data depend only on the epoch or, with [Backend.Sample], on the index and the step.
//   - Write through [Backend.Save] and [Backend.OnRankZero], and open logs for appending.
//
// GoMLX builds each step for the whole batch, as it would without this package. The [Backend] follows
// the batch axis through that graph, runs it on this rank's samples, and adds up each sum over the batch
// across the ranks: gradients, masked losses, batch normalization and metrics alike. An operation that
// relates samples in another way needs [Gather] or [Backend.KeepLocal].
//
// See docs/guides/training.md for a guide.
package gomlx
