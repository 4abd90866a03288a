// Package shm implements a transport between processes on one Linux host. Messages use Unix domain
// sockets. In addition, ranks access each other's buffers through [transport.SharedMemory], on
// which the intra-node collectives are built.
//
// # Memory
//
// Shared memory is backed by two kinds of unnamed file. The local ranks of a job share one control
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
// # Security
//
// Both ends of a connection authenticate with the job's token. Without a token, they must run as
// the same user. A local peer can access all allocations of the process that have the same
// Config.Dir, including those used with other jobs.
//
// # Synchronization
//
// Each flag in a control segment has a single writer and increases monotonically. The writer writes
// the data and then stores the flag; a reader loads the flag and then reads the data. Go's atomic
// operations are sequentially consistent, so no further barriers are needed.
//
// A rank that has spun for long enough sleeps on a futex in its header. It publishes what it waits
// for and then checks the flags once more. A writer stores its flag and then checks the headers for
// sleepers. Since each side stores before it loads, either the waiter sees the flag or the writer
// sees the waiter. A rank that waits for all peers is woken only by the last to arrive.
//
// The race detector cannot observe accesses across processes. The same engine code runs under it
// with package inproc, and the tests of internal/engine/intranode model-check the protocol.
//
// # Failure detection
//
// Each rank holds a lock on one byte of the control file, which the kernel releases when the
// process exits. A sleeping rank checks its peers' locks after 2, 8 and 32 ms and then every 128
// ms, or less often if the CPUs are heavily oversubscribed. Mappings of a dead rank's memory stay
// valid.
// # Memory
//
// A team has one file without a name, in memory (memfd), that holds the headers and boards of all ranks and
// every buffer that they share; most of it is holes. So a rank needs one descriptor for its team, however many
// ranks and buffers there are. Buffers are reserved when they are made, and the file's size is sealed, which each
// member checks before it maps: nothing that a peer does afterwards can make an access fault, and whatever
// processes are killed, nothing is left behind. Where the kernel has no memfd, a file without a name in /dev/shm
// takes its place.
//
// # How a team is made
//
// The member with the lowest rank makes the file. The others connect to it over unix sockets, get the
// descriptor, say whether they can use it, and hear from it whether all can. So whatever keeps one of them from
// sharing memory is an error on all, with the reason. A member that does not come within 200 ms is asked: it may be
// kept from connecting, or dead. The connections end when the team is made.
//
// # Who may
//
// Both ends of a socket prove that they hold the job's token. Without a token they must be processes of one user.
//
// # The flag protocol
//
// Every word on a board has one writer, its rank, and only grows. A writer fills
// in what the word announces and then stores the word; a reader loads the word
// and, having seen the new value, reads the rest. Go's atomic operations are
// sequentially consistent, so they order these accesses for processor and
// compiler alike: on amd64 a store is an exchange and a load is plain, on arm64
// they are store-release and load-acquire. That is all that happens while the
// waiting rank looks.
//
// A rank that has looked in vain for long enough sleeps on a futex in its header. It stores there what it waits
// for, then that it sleeps, and looks once more. A writer stores its word first, then loads the others'
// headers, and wakes whom the word concerns. Both do a store followed by a load of
// what the other stores, so at least one of them sees the other's: either the sleeper
// sees the word, or the writer sees the sleeper. Where the rank waits for all others,
// only the writer that finds all words there wakes it; the one that stored last does.
//
// Every member holds a lock on a byte of the file, which the kernel ends with the process. Who sleeps looks at the
// others' locks after 2 ms, 8, 32, and then every 128 ms, or less often where many ranks share a processor. The mapping of a dead rank's memory stays valid.
//
// The race detector does not see what processes do to each other. The same code
// of package pipeline runs on inproc's boards, where it does; and a model of the
// boards' protocol is checked in all interleavings in pipeline's tests.
package shm
