package transport

import (
	"context"

	"github.com/ringo-ccl/ringo/mem"
)

// SharedMemory is the ability of a Transport to let ranks address each other's memory:
// shared memory within a host, the ranks of one process, later the devices of
// one machine. A Transport that has it implements Direct besides; what it adds
// are boards to signal on, and views of peers' buffers to read and write.
//
// The ranks that share memory are a team. Every member has one board: bytes that
// it alone writes and every member reads. Words on boards are 8-byte aligned and
// accessed with sync/atomic; a store of a word makes everything that its rank
// wrote before, on its board or in any shared buffer, visible to whoever loads
// the new value. What lies where on a board is the user's business.
//
// Like the rest of a Transport, a Direct has one owner at a time; only Wake and
// Close, which end an Await too, may come from elsewhere.
type SharedMemory interface {
	// Locality is the part of a Listener's address that ranks which can form a team
	// have in common, and no others.
	Locality(addr string) string
	// Map connects this rank with the other members of its team: team holds
	// the Listener.Addr of every member by rank, this rank's included, and is the
	// same on all of them, as is boardSize (bytes). It returns when every member
	// is there and all boards are mapped and zeroed. What keeps any member from sharing
	// memory, such as too little of it or another user, is ErrNotSupported on all of them, with
	// the reason. Teams are for up to 64 ranks, since each looks at all others; larger hosts have
	// several. A Transport assembles at most once, after Listen and before its listener is closed.
	Map(ctx context.Context, localRanks map[int]string, controlSize int) error
	// ControlSegment is the board of a member, boardSize bytes at a page boundary; nil for
	// any other rank. It stays mapped until Disband, also when its rank dies.
	ControlSegment(rank int) []byte
	// Notify makes members that sleep in Await look again, if they wait for this
	// rank. Call it after a store that others wait for; when nobody sleeps it costs
	// a few loads.
	Notify()
	// Await returns true when the word at off (bytes, a multiple of 8) has reached
	// value on the board of each of ranks, which are members. It looks for a bounded
	// time, giving way to other processes while that helps, and then sleeps, using no
	// processor; only the last of ranks to arrive wakes it, if they are all that there
	// are. It returns false and nil after Wake, when only some have arrived, and
	// possibly for no reason: the caller looks around and waits again. Its error is
	// ctx's; ErrPeerLost when a member has died, ErrPeerClosed when one of ranks has
	// closed without storing the word, named in an *OpError; or ErrClosed.
	Await(ctx context.Context, ranks []int, off int, value uint64) (bool, error)
	// Wake is the Transport's: it makes the current or the next Await return, too.
	Wake()
	// Alloc returns n zeroed bytes, registered, that every member can address.
	// The memory is mapped until the region's Close. When there is too little of
	// it the error says how much was wanted, where, and what to do; touching what
	// Alloc returned never faults.
	Alloc(n int) (MemoryRegion, error)
	// Address is the name under which members can View the bytes of r from off
	// on; ok is false when r is not memory of Alloc.
	Address(r MemoryRegion, off int) (a Address, ok bool)
	// Revoke takes n bytes of r, which is of Alloc, away from the other members. They stay
	// where they are, with what they hold, also while this process uses them; whatever a
	// member writes there from now on, this process never sees, and what it reads means
	// nothing. It is for members that may be frozen and go on later, after Close. The pages
	// around the range are detached as a whole. Who has them pinned, such as a device that
	// they are registered with, keeps the old ones. An error says that there is too little
	// memory, and members can still write; or ErrNotSupported, always, where members are of
	// one process, which is frozen as a whole. A nil r only asks for that.
	Revoke(r MemoryRegion, off, n int) error
	// View returns n bytes of peer's memory at a, mapping them on first use. The
	// view is valid while peer keeps the region open. A name that peer never gave
	// out, or a range outside its region, is ErrInvalid.
	View(peer int, a Address, n int) (mem.Memory, error)
	// ReadCMA copies len(dst) bytes from the private memory of peer, at the virtual
	// address from, with one copy by the kernel. Where that is not possible or
	// not allowed it answers ErrNotSupported with the reason.
	ReadCMA(dst []byte, peer int, from uintptr) error
	// Unmap unmaps the boards and all views. Unlike Close it is the owner's to
	// call, when it touches none of them any more, and after Close.
	Unmap() error
}

// Address names bytes that a rank shares with its team. The zero Address names
// nothing.
type Address struct {
	Segment uint64 // of the owning rank, from 1
	Offset  uint64 // bytes
}
