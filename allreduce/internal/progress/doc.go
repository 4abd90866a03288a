// Package progress decides who advances started work, and how a caller waits. It also holds what collectives,
// sends and receives have in common between their start and their completion; see [Operation].
//
// A scheduler, in this package, is a component that holds running operations and advances them. (It is not a
// cluster scheduler, nor Go's.) Each group has two: the queue of collectives, and the engine for messages in
// package p2p. Each embeds a [Tracker], whose mutex is the scheduler's own lock. The schedulers of all groups
// that derive from one Join form a [Set].
//
// A scheduler has no permanent goroutine, because waking one takes longer than a small call. A goroutine that
// stays in a scheduler to run it, and may block there, is called its driver. A scheduler that has work but no
// driver is unattended. Starting a driver for it in the background is called a handoff.
//
// # Rules
//
//  1. Start sends at once what it can send without blocking, and leaves the scheduler unattended.
//  2. A caller that has to wait drives its own scheduler until its operation completes or its context is done. If
//     the scheduler has a driver, the caller sleeps, and a driver that leaves wakes a sleeping caller to take over.
//  3. Between its own polls, a caller polls all unattended schedulers ([Wait.Spin]), and so does a TryProbe that
//     finds nothing. Such a poll takes the lock only with TryLock, never blocks, and moves at most a few MiB for
//     each peer.
//  4. An unattended scheduler is handed off when polls cannot be expected to finish its work:
//     before a caller blocks, which it does after polling for 250 µs ([Wait.Begin]);
//     at once if the work is too long for a poll, or no call is about to follow it ([Tracker.HandOff]);
//     and when no call has advanced it for [HandoffDelay].
//  5. A receive that four other calls have passed waits for a rare message, such as a request to stop, and must
//     not slow down those calls. They poll for it only now and then, which counts as advancing it, and a driver
//     that waits only for rare messages gives way to any other caller.
//
// How a goroutine yields and sleeps once it blocks is up to its transport, which uses package spinwait.
//
// # Example
//
// Goroutine A starts a small AllReduce, which sends A's data (rule 1). What happens next depends on A:
//
//   - A calls Wait 10 µs later. It completes the AllReduce itself, and the timer finds nothing to do.
//   - A calls Recv, and the peer sends only after the AllReduce. A polls the messages and the AllReduce in turn
//     (rule 3). If the peer is late by more than 250 µs, the AllReduce gets a driver, and A sleeps (rule 4).
//   - A computes for a second. The timer fires, and the AllReduce completes in the background (rule 4).
//
// Now suppose that goroutine S has been blocked in Recv all day, for a stop message, and that A begins to send
// requests and to receive replies. Taking the transports from a blocked driver costs as much as a hundred short
// messages, which is the reason for rule 5:
//
//   - In A's first three calls, S stays the driver. Each Send has to wake S to borrow the transports, and each
//     Recv sleeps until S has read the reply.
//   - With A's fourth call, the message of S counts as rare. S stops driving and sleeps.
//   - A now polls for itself. If the stop message arrives, one of A's next 65 calls reads it and wakes S. So does
//     a collective that has waited for 50 µs.
//   - A stops calling. While some goroutine is blocked, Tracker.standBy notices that within about 200 µs, which is
//     more punctual than the timer. The handoff wakes S, which gives way again at A's next call.
package progress
