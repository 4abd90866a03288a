// Package stream implements transport connections over stream sockets: handshake, framing, request
// queues, polling and blocking. The tcp and shm transports build on it and add listening, dialing
// and socket options. The package is empty on systems other than Unix.
//
// # Connecting
//
// The handshake uses package net and blocks. The dialer's side is in dial.go. On the other side, all ranks of a
// process share one listening socket, which authenticates the connection (mux.go) and passes it to the target
// rank (listener.go). After the handshake, both sides duplicate the descriptor and use it with raw system calls
// instead of package net.
//
// # Moving data
//
// One goroutine at a time, the owner, posts requests and polls. A post only queues the request (conn.go). Poll
// turns the queued sends into frames, each of which is a 32-byte header and a payload (dispatch.go). It writes
// the frames of a socket with one system call (send.go).
//
// Poll reads each incoming payload (recv.go) directly into the buffer of the receive that it matches
// (arrival.go). Two kinds of message are copied through an internal buffer instead: small ones, for which that
// is cheaper, and unexpected ones, which must be read before their receive is posted (unexpected.go). Encrypted
// sockets add a layer below the frames (tls.go).
//
// A connection begins with one socket. It adds more (growth.go) if measurements of its rate (sample.go) show
// that they make large messages faster. Each socket of a connection has a slot, a number from 0 to 15 that is
// the same at both ends.
//
// If the rank has spare CPUs, further goroutines, the workers, help the owner with large transfers
// (workers.go).
//
// All sockets are non-blocking: Wait spins for a bounded time and then blocks in poll(2) (wait.go). A timer
// looks for peers that have stopped acknowledging data (stall.go). Flush waits until the peers have
// acknowledged all data (flush.go), and has a fallback for kernels that do not count unacknowledged bytes
// (farewell.go).
//
// A [Pipe] replaces the frames with another data path, which for shm is shared memory (pipe.go).
package stream
