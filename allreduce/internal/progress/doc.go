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
//  2. A caller that has to wait drives its own scheduler, unless that has a driver. Between its own polls, it
//     polls all unattended schedulers ([Wait.Spin]). It holds no scheduler's lock meanwhile, and takes each only
//     with TryLock. A TryProbe that finds nothing polls them once ([Set.Poll]).
//  3. A poll never blocks, and copies or reduces at most a few MiB for each peer. If a scheduler has other work,
//     such as a larger collective, a user-defined operator or a failure to publish, the polling caller hands it
//     off at once.
//  4. Before a caller blocks, it hands off all unattended schedulers ([Wait.Begin]), because it cannot sleep on
//     several transports. It blocks after it has polled for 250 µs, or as soon as no scheduler is unattended. A
//     store operation blocks at once, and a call of Work.Done counts as blocked until the work completes.
//  5. A scheduler that the program's calls have not advanced for [HandoffDelay] is handed off. A timer notices
//     that or, while some goroutine is blocked, the more punctual Tracker.standBy. Occasional calls are enough
//     to notice a message but not to move a long one, so they postpone the handoff of messages only while all
//     pending ones have yet to arrive.
//  6. Work that no call is about to follow is handed off at once ([Tracker.HandOff]): a new connection for
//     messages, a peer's signal, and a collective of 16 MiB or more.
//  7. A receive that several other calls have passed waits for a rare message, such as a request to stop. It
//     must not slow down those calls. Other callers poll it only after they have waited for 50 µs, and a driver
//     that waits only for rare messages gives way to any other caller; see poller in package p2p.
//
// How a goroutine yields and sleeps once it blocks is up to its transport, which uses package spinwait.
//
// # Example
//
// Goroutine A starts a small AllReduce, which sends A's data (rule 1). What happens next depends on A:
//
//   - A calls Wait 10 µs later. It completes the AllReduce itself, and the timer finds nothing to do.
//   - A calls Recv, and the peer sends only after the AllReduce. A polls the messages and the AllReduce in turn
//     (rule 2). If the peer is late by more than 250 µs, the AllReduce gets a driver, and A sleeps (rule 4).
//   - A computes for a second. The timer fires, and the AllReduce completes in the background (rule 5).
//
// Now suppose that goroutine S has been blocked in Recv all day. If A calls Start and Wait in a tight loop, standBy
// leaves the collectives to A for as long as one completes in every 100 µs. Once A starts a collective and turns
// to other work, standBy hands it off within about 200 µs.
package progress
