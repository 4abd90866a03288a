package shm

import (
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// header is the transport's per-rank state in the control file. Unlike a control segment, it is
// also written by the rank's peers. The padding keeps four groups of fields in different pairs of
// cache lines, which prevents false sharing:
//
//	offset  fields                  used by
//	0       waitingFor, sleepers    Notify
//	128     flagOffset, flagValue   Notify, while the rank sleeps
//	256     futex ... peerWakes     wakeups
//	384     arenaEpoch ... pid      View, failure detection and Map
//
// A rank goes through these states in Await:
//
//	          the flag is not set             the spinner gives up
//	running  ------------------->  spinning  ---------------------->  asleep
//	   ^                              |      (stores waitingFor)      |    ^
//	   |      the flag is set         |                               |    | futex timeout and
//	   +------------------------------+                               +----+ no peer has failed
//	   |                                                              |
//	   +--------------------------------------------------------------+
//	     Notify or Close of a peer; Wake or Close of this rank; the context; a failed peer
//
// Its peers see it end in one of two ways; see failedPeer:
//
//	         Close: stores closing, then releases the liveness lock
//	alive  -+-------------------------------------------------------->  closed
//	        | exit or Kill: releases the lock; a peer then stores dead
//	        +-------------------------------------------------------->  dead
type header struct {
	waitingFor uint64 // awake or waitingForRank(r); the waking peer resets it to awake
	// sleepers is used only in the header of the first local rank. It counts the ranks that may be asleep.
	sleepers uint64
	_        [14]uint64

	// The rank waits until the flag at flagOffset is at least flagValue; see sleepOnce.
	flagOffset, flagValue uint64
	_                     [14]uint64

	futex      uint32 // incremented to wake the rank
	peerClosed uint32 // 1 if a peer has closed since the rank last checked
	wakeWanted uint32 // 1 during an OnPeerWake request; the waking peer resets it
	peerWakes  uint32 // futex of the peerWaker
	_          [28]uint32

	arenaEpoch uint64 // incremented whenever the rank's process frees or revokes a segment
	closing    uint64 // 1 if the rank closed gracefully
	dead       uint64 // 1 if a peer found that the process has exited
	stage      uint64 // progress of Map: 0, stageControl or stageArenas
	arenaIndex uint64 // index of the rank's arena in msgArenas; written by the leader
	pidNS      uint64 // inode of the PID namespace, or 0 if unknown
	pid        uint64
}

// headerSize is the space per header, a multiple of the 128 bytes that CPUs prefetch together.
const headerSize = 512

// awake is the value of header.waitingFor while the rank is not sleeping.
const awake = 0

// waitingForRank returns the value of header.waitingFor while the rank sleeps on a flag of rank r.
func waitingForRank(r int) uint64 { return uint64(r) + 1 }

// wake wakes the rank if it sleeps on its futex. The increment comes first: it stops a rank that
// has decided to sleep but has not yet entered the kernel, which futexWake would miss.
func (h *header) wake() {
	atomic.AddUint32(&h.futex, 1)
	futexWake(&h.futex)
}

// signalWaker is like wake, but for the rank's peerWaker.
func (h *header) signalWaker() {
	atomic.AddUint32(&h.peerWakes, 1)
	futexWake(&h.peerWakes)
}

// setPID records the calling process in h.
func (h *header) setPID() {
	h.pidNS = pidNamespace()
	atomic.StoreUint64(&h.pid, uint64(os.Getpid()))
}

// pidNamespace returns the inode of this process's PID namespace, or 0 if it is unknown.
func pidNamespace() uint64 {
	var st unix.Stat_t
	if err := unix.Stat("/proc/self/ns/pid", &st); err != nil {
		return 0
	}
	return st.Ino
}

// visiblePID returns a peer's PID if the peer is known to be in this process's PID namespace, and 0
// otherwise. A PID from another namespace would name an unrelated process.
func visiblePID(pid, peerNamespace, ownNamespace uint64) int {
	if peerNamespace != ownNamespace || peerNamespace == 0 {
		return 0
	}
	return int(pid)
}
