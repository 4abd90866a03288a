// Package staging provides the engine's intermediate memory and work queues: scratch buffers for
// sub-chunks ([ScratchBufs]), staging buffers for whole jobs ([Buffer]), and queues of copies and reductions
// ([Queue]). None of them is safe for concurrent use.
package staging
