// Package pipeline is the engine that executes collectives over a transport.
//
// This package has no stability guarantee: its API may change in any release. Applications should
// use package allreduce.
//
// # Chunks, sub-chunks and windows
//
// A plan divides a buffer into chunks. The engine divides each chunk into sub-chunks, which are
// sent as individual messages. A window consists of up to four sub-chunks of every chunk and runs
// as a small collective of its own. Only a few windows are in flight at a time, so reduced data is
// forwarded while it is still cached and scratch memory does not grow with the buffer.
//
// # Execution
//
// [Runner.Run] dispatches a job to one of three protocols:
//
//   - The eager protocol (eager.go) sends a small input in a single message.
//   - Package pipeline/internal/intranode works directly on memory shared by local ranks.
//   - The progress loop (loop.go) handles everything else. For each sub-chunk it posts a receive
//     (post.go), handles the completion (completion.go), reduces it with the local input
//     (compute.go) and forwards the result.
//
// In a hierarchical program, the loop passes messages to local ranks through shared memory (local.go,
// outbox.go). segment.go limits the size of the copies that some jobs need. An executor (executor.go)
// provides the loop with scratch memory and work queues on the CPU or a GPU (device.go).
//
// The goroutine that calls Run owns all state, so the data path needs no locks. Dependencies
// between operations come from the compiled program, never from timing. The reduction order of a
// plan is therefore fixed, and its results are bit-identical on all ranks and for every sub-chunk
// size, depth and transport.
package pipeline
