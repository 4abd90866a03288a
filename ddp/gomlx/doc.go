// Package gomlx makes a GoMLX program data-parallel. Apart from the import, three lines change:
//
//	backend, err := gomlx.Wrap(compute.New())
//	defer backend.Close()
//	_, err = loop.RunSteps(backend.Shard(loop, dataset), steps)
//
// The program then gives the result of one process on the whole batch, up to the order of
// floating-point additions, on any number of ranks and while ranks fail, leave and join. Where that is
// not possible, it stops with an error that names the cause and the fix. docs/guides/training.md lists the
// conditions, of which the main one is to pass what it remembers between steps to [Backend.Register].
//
// GoMLX builds each step for the whole batch, as it would without this package. The [Backend] follows
// the batch axis through that graph, runs it on this rank's samples, and adds up each sum over the batch
// across the ranks: gradients, masked losses, batch normalization and metrics alike. An operation that
// relates samples in another way needs [Gather] or [Backend.KeepLocal].
//
// See docs/guides/training.md for a guide.
package gomlx
