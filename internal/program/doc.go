// Package program turns a plan of package schedule into what one rank does: operations on single chunks, with the places of their
// operands and what each waits for. It is data; package pipeline runs it.
//
// A plan says that a rank adds what comes from its neighbour to a chunk. A [Program] says that operation 3 receives into a slot of
// scratch memory, and that operation 4 folds this slot and the rank's source into its result, and frees the slot. Nothing is left to
// decide when bytes move.
package program
