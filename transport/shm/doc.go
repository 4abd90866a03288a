// Package shm implements a transport between processes on one Linux host. Messages travel through
// shared memory, and ranks read each other's large buffers directly where the system permits it.
//
// Groups use it by default. Call [New] only to choose the drivers of a group yourself, or the directory
// that backs the memory. The transport leaves no files behind, even if its processes are killed.
//
// # Security
//
// Both ends of a connection authenticate with the job's token or certificates. Without either, they
// must run as the same user. A local peer can access all allocations of the process that have the same
// Config.Dir, including those used with other jobs. Where the kernel permits cross-memory attach, ranks also
// read each other's send buffers and write each other's receive buffers with it.
package shm

// # Reading order
//
// The package has two halves. One implements transport.Conn for messages. The other implements
// extension.SharedMemory, through which collectives access their local peers' memory directly. Each works
// without the other, but both use the arena, the file that holds a process's shared allocations:
//
//	            Messages                          SharedMemory
//	setup       pipe_linux.go                     setup_linux.go, setupleader_linux.go
//	layout      pipe_linux.go, lane_linux.go      control_linux.go, header_linux.go
//	data        pieces_linux.go, loan_linux.go    alloc_linux.go, arena_linux.go
//	sleeping    pipe_linux.go                     await_linux.go, peerwake_linux.go
//
// Package transport/internal/stream provides the handshake, the request queues and Wait.
//
// # Messages
//
// Each connection has an unnamed file with a lane (package lane), and works without a call of Map. A Unix
// socket wakes a sleeping peer and signals its death. A message travels in one of three ways:
//
//   - It is copied into the lane and out again, without system calls. This is the default. A large message is
//     split into pieces, so that the two copies overlap.
//   - If it has more than 32 KiB and lies in a shared allocation of the sending process, the receiver maps that
//     allocation and copies the message straight from the send buffer.
//   - The receiver reads it from the send buffer with cross-memory attach (CMA), that is, process_vm_readv(2).
//     From 256 KiB, an idle sender meanwhile writes a part of the message to the receive buffer with
//     process_vm_writev(2). Otherwise CMA pays only if the two CPUs share no cache, if the message has several
//     MiB, or if it does not fit in the lane of a large or oversubscribed group; see pipe.prefersCMA.
//     A buffer whose pages might stall, such as a mapped file, is always copied; see lane.CanExpose.
//
// # Memory
//
// Map and Alloc use two more kinds of unnamed file. The local ranks of a job share one control
// file with their headers and control segments. Each process has one sparse arena file with all its
// allocations. A process therefore holds one descriptor per mapped transport and one per process
// that it shares memory with, regardless of the number of buffers. The kernel frees the files when
// the processes exit, even after SIGKILL.
//
// By default the files are memfds with a sealed size, so a peer cannot cause SIGBUS by truncating
// them. If memfd is unavailable, they are created in /dev/shm, where they cannot be sealed.
//
// # Setup
//
// In Map, the lowest local rank acts as the leader. It creates the control file, collects and
// distributes the file descriptors over temporary connections, and reports the outcome. If any rank
// cannot share memory, all ranks get the same error. The leader queries a rank that has not
// connected after 200 ms, since it may be dead or blocked by a security policy.
//
// # Synchronization
//
// A control segment is the memory in which a rank publishes its state to its local peers, as 64-bit flags. Each
// flag has a single writer and only increases. The writer writes the data and then stores the flag; a reader
// loads the flag and then reads the data. Package lane describes the order of these accesses.
//
// A rank that has spun for long enough sleeps on a futex in its header. It publishes what it waits
// for and then checks the flag once more. A writer stores its flag and then checks the headers for
// sleepers. Since each side stores before it loads, either the waiter sees the flag or the writer
// sees the waiter.
//
// The race detector cannot observe accesses across processes. The same engine code runs under it
// with package inproc.
//
// # Failure detection
//
// Each rank holds a lock on one byte of the control file, which the kernel releases when the
// process exits. A sleeping rank checks its peers' locks after 2, 8 and 32 ms and then every 128
// ms, or less often if the CPUs are heavily oversubscribed. Mappings of a dead rank's memory stay
// valid.
