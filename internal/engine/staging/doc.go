// Package staging provides the engine's intermediate memory and work queues: scratch slots for
// sub-chunks ([Slots]), staging buffers for whole jobs ([Buffer]), and queues of copies and reductions
// ([Queue]). None of them is safe for concurrent use.
package staging
