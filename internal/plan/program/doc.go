// Package program compiles one rank's steps of a schedule into operations on single chunks, with
// explicit operand locations and dependencies. Package pipeline executes the result.
//
// For example, a schedule step may reduce a neighbor's data into a chunk. The [Program] has one
// operation that receives into a scratch slot, and another that reduces the slot and the source
// into the result and frees the slot. This keeps such decisions off the data path.
package program
