// Package program compiles one rank's steps of a schedule into operations on single chunks, with
// explicit operand locations and dependencies. Package pipeline executes the result.
//
// For example, a schedule step may reduce a neighbor's data into a chunk. The [Program] has one
// operation that receives into a scratch buffer, and another that reduces that buffer and the source
// into the result and frees the buffer. This keeps such decisions off the data path.
//
// The progress loop runs these operations as a [Flow]. For a rank that can run them in order, they also form a
// shorter [Sequence], which reduces a message where it has arrived.
package program
