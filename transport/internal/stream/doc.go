// Package stream implements transport connections over stream sockets: handshake, framing, request
// queues, polling and blocking. The tcp and shm transports build on it and add listening, dialing
// and socket options. The package is empty on systems other than Unix.
//
// PostSend encodes a 32-byte frame header and queues the request (conn.go). Poll writes queued
// frames with one sendmsg call (send.go) and reads each payload directly into the buffer of the
// oldest posted receive (recv.go). Small messages are copied through an internal buffer instead,
// which is cheaper. All sockets are non-blocking: Wait spins for a bounded time and then blocks in
// poll(2) (wait.go).
//
// A [Link] replaces the frames with another data path, which for shm is shared memory (link.go).
package stream
