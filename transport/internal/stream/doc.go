// Package stream implements transport connections over stream sockets: handshake, framing, request
// queues, polling and blocking. The tcp and shm transports build on it and add listening, dialing
// and socket options. The package is empty on systems other than Unix.
//
// # Connecting
//
// The handshake uses package net and blocks. The dialer's side is in dial.go. On the other side, a
// listening socket that ranks share authenticates the connection (mux.go) and passes it to the
// target rank (listener.go). Both sides then duplicate the descriptor and leave package net.
//
// # Moving data
//
// A post only queues the request (conn.go). Poll turns the queued sends into frames (dispatch.go), and writes
// those of a socket, each after a 32-byte header, with one system call (send.go). It reads each payload
// (recv.go) directly into the buffer of the receive that it matches (arrival.go). Small messages are copied
// through an internal buffer instead, which is cheaper. So are those that run ahead of their receives
// (unexpected.go). Encrypted sockets add a layer below the frames (tls.go).
//
// A connection adds sockets (growth.go) if samples (sample.go) show that large messages gain from them.
//
// If the rank has spare CPUs, workers share the large transfers with the owner (workers.go).
//
// All sockets are non-blocking: Wait spins for a bounded time and then blocks in poll(2) (wait.go).
// A timer looks for peers that have stopped acknowledging data (stall.go).
// Flush waits until they have acknowledged all of it (flush.go), also if the kernel does not count
// unacknowledged bytes (farewell.go).
//
// A [Pipe] replaces the frames with another data path, which for shm is shared memory (pipe.go).
package stream
