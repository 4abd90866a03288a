// Package lane passes messages through memory that two processes share, without locks or system calls.
//
// A [Lane] connects two ranks. Each direction has [SlotCount] slots, which are used cyclically, and a counter of the
// slots that the reader has consumed. Neither end ever holds a lock, so a rank that dies leaves its lanes intact.
//
//	           the sender stores the slot's state
//	      ---------------------------------------------->
//	free                                                  published
//	      <----------------------------------------------
//	           Lane.Consume stores the counter
//
// The reader polls the next slot itself, and not a separate index. A message travels in one of three forms:
//
//   - A short message is inline. It lies in its slot, and so takes only one transfer between CPU caches.
//   - A longer message is staged, piece by piece, in the blocks of the sender's [Pool]. Its slots name the blocks.
//   - A long buffer that the reader can read in place is lent to it. Its slot has the address; see [Loan].
//
// Nothing in this package blocks. When the other end sees that a slot is published or consumed, it also sees all
// earlier accesses. A later load may overtake that store, however. A caller that next checks whether the other
// end is asleep must therefore call [Fence] first, or it could miss a needed wakeup.
package lane
