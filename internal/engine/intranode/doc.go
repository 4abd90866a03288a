// Package intranode runs collectives on the memory that the ranks of one machine share.
//
// An operation opens with a line from every rank, on its control segment (segment.go): the operation's number, a digest of its
// fingerprint, and the payload itself or handles of its buffers (lines.go, handles.go). Short payloads are all there is to it
// (short.go). Otherwise the handles say how ranks get at each other's buffers, the same for all: where every buffer is shared memory,
// they read and write them in place; where some are private, these pass through blocks of the segments, window by window
// (windows.go), or the kernel copies out of them. The program's operations are the same in all cases (work.go). Everything after the
// lines is counted signals. All ranks go through the same operations, so all count alike.
//
// If something fails, the caller gets its buffers back although others may still use them (retrieve.go).
package intranode
