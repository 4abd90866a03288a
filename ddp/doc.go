// Package ddp implements elastic data-parallel training for any runtime that keeps its tensors in host or
// GPU memory. Every rank holds a replica of the model, computes gradients on its part of each batch, and
// applies their mean. The modules ddp/gomlx and ddp/gorgonia adapt it to those runtimes, with the
// help of package [adapter].
//
// Without error handling, a training loop is:
//
//	job, err := ddp.Join(ctx, ddp.Config{})
//	defer func() { err = errors.Join(err, job.Close()) }()
//	sampler, err := ddp.NewSampler(len(data), batchSize, seed)
//	state := ddp.Tensors{ddp.NewTensor("weights", weights), sampler.Tensor()}
//	err = job.Resume(ctx, "checkpoints", state)
//	reducer, err := ddp.NewReducer[float32](ctx, job, []int{len(weights)})
//	defer func() { err = errors.Join(err, reducer.Close()) }()
//	for job.Step() < steps {
//		err = job.Next(ctx, state)
//		_, err = reducer.Run(ctx, func() error {
//			batch := sampler.Shard(job)
//			reducer.Begin(ctx, len(batch))
//			reducer.Ready(0, gradient(weights, batch))
//			return nil
//		})
//		update(weights, reducer.Mean(0))
//	}
//	err = job.Checkpoint(ctx, state)
//
// The package's example is the complete program. The loop needs no code for failures:
//
//   - A step takes effect on all surviving ranks or on none. If a rank fails, the others recompute its samples,
//     so the result is the same as that of a single process, up to rounding.
//   - A process that joins later receives the state and the step in [Job.Next].
//   - If no rank has survived, [Job.Resume] loads the state and the step from the latest checkpoint, on any
//     number of ranks.
//   - SIGTERM makes the rank that gets it leave at the next step. SIGUSR1, sent to any rank, stops all ranks at
//     the same step.
//
// If each rank holds only a part of a tensor, as with a sharded optimizer, declare that with [Tensor.Part].
//
// [Job.StartCheckpoint] writes a checkpoint while training continues, and [OpenCheckpoint] reads one without a job.
//
// On a GPU, use [NewDeviceTensor] and [NewDeviceReducer] instead.
//
// Bucketing follows Li et al., "PyTorch Distributed" (VLDB 2020). See docs/guides/training-runtimes.md for a guide.
package ddp
