// Package transport defines the interfaces through which ranks exchange messages. Most programs use
// it only to list drivers in allreduce.Config.Drivers. Packages tcp, shm, inproc and verbs provide them.
//
// A [Driver] opens a [Transport] for each rank. The rank gets a [Conn] to a peer by dialing or from its
// [Listener], registers its buffers as a [MemoryRegion], posts requests, and polls for their completions.
// To add a transport, implement these interfaces and run package transporttest on it; see
// docs/internals/transport.md.
//
// # Contract
//
// Each rule starts with the name of the transporttest.Run subtest that verifies it. A request
// "completes" when Poll returns its [Completion], and is "outstanding" from its post until then.
//
// Messages:
//
//  1. Order: on each Conn and in each direction, receives match sends in posting order, unless
//     Request.Ahead is used.
//  2. TagEcho: on both sides, a Completion has the ID of its request, the Peer of its Conn, and
//     the Seq and Tag of the send.
//  3. ZeroLength: a message may be empty, with or without a region. It is ordered like any other.
//  4. MaxMessage: a message of Caps.MaxMessage bytes is delivered. A longer request fails with
//     ErrInvalid.
//  5. SubRange: a request accesses only bytes [Off, Off+Len) of its region.
//  6. ShorterSend: a receive may be longer than the matching send. N is the length of the send.
//  7. Truncated: a send that is longer than the matching receive breaks the connection. The
//     receive completes with ErrTruncated, memory past its Len is untouched, and all outstanding
//     and later requests on both sides fail.
//  8. SendFirst: a send may be posted before the matching receive. It may, but need not, complete
//     before the receive is posted.
//  9. RecvFirst: a receive may be posted before the matching send.
//  10. Duplex: the two directions are independent. An unmatched send does not block receives.
//  11. ManyInFlight: up to QueueDepth requests of any size may be outstanding in both directions
//     at once.
//  12. BufferOwnership: the transport accesses a buffer only between a successful post and its
//     completion. A completed send's buffer may be overwritten even if the data has not arrived.
//
// Queues:
//
//  13. QueueFull: a Conn accepts QueueDepth (at least 4) sends and as many receives. A request
//     may count until its Completion is polled. A post that finds the queue full returns ErrQueueFull
//     and has no effect.
//  14. InvalidRange: a post returns ErrInvalid and has no effect if its range is out of bounds, if
//     it has a length but no region, or if the region is closed or belongs to another Transport.
//  15. RegionInUse: closing a region with an outstanding request returns ErrRegionInUse and leaves
//     the region usable.
//  16. PollNeverBlocks: Poll returns immediately with between 0 and len(done) completions. Any
//     others remain queued.
//
// Waiting:
//
//  17. WaitWakes: Wait returns when a completion is available, even one that predates the call.
//  18. WaitSleeps: an idle Wait uses no CPU.
//  19. WaitCancel: Wait returns ctx.Err() when ctx is done.
//  20. Wake: Wake makes the current Wait return, or the next one if none is in progress.
//
// Shutdown and failure:
//
//  21. CloseUnblocks: after Close, every outstanding request completes exactly once, with ErrClosed
//     locally and ErrPeerClosed at the peer. A send that was already transmitted may succeed.
//     Later posts fail. Transport.Close does this for all connections and interrupts Wait.
//  22. CloseDelivers: a send that completed successfully is delivered even if the sender closes
//     the connection immediately. With Caps.Overlaps, the message is delivered even if its receive is
//     posted only after another request on the connection has failed with ErrPeerClosed.
//  23. PeerDeath: if the peer dies, every outstanding request completes with ErrPeerLost, which
//     also wakes a sleeping Wait. If the peer's host is silent, that happens soon after
//     Identity.PeerTimeout.
//
// Connections:
//
//  24. Independent: connections between the same two ranks are independent, regardless of which rank
//     dialed. Peer returns the remote rank and the connection's index on both ends.
//  25. AcceptCancel: Accept returns ctx's error when ctx is done, and ErrClosed after Close.
//     Neither affects other connections.
//  26. Groups: Transports that a process opens for different jobs with the same configuration and
//     token have the same address. Dial connects within its own job and waits for the peer to
//     listen.
//  27. DialRefused: a Dial that is never accepted fails by the time ctx is done, with an error that
//     includes the address. A Dial to a closed listener fails immediately.
//  28. Unauthorized: a Dial from another job or to the wrong rank fails, and Accept never returns
//     the connection.
//
// General:
//
//  29. OneOwner: one goroutine at a time uses a Transport, and ownership may move between
//     goroutines. Wake, Close, Dial, Accept, Register and the Close of a region without outstanding
//     requests may be called from any goroutine, and do not wait for the owner's Wait to return.
//  30. NoLeak: Close releases all goroutines, file descriptors and child processes.
//  31. SteadyStateAllocs: in steady state, posting and polling do not allocate, except in TLS.
//  32. Immediate: some built-in transports can move a small message without a request. Such a message
//     keeps its place in the order. Other transports have nothing to implement.
//  33. Flush: once the Flush of a Flusher has returned nil, every completed send is delivered even if
//     the sender dies. Flush succeeds after a peer that has received everything has closed.
//
// With Caps.Overlaps, several collectives share a connection. Request.Seq is the number of a request's
// collective, and Request.Ahead is set if the rank has not finished an earlier one:
//
//  34. Ahead: each send takes the oldest receive that it [Matches]. A request with Ahead that has no
//     match yet does not delay requests with an earlier Seq. A send that has no match yet may delay
//     the sends with a later Seq. If the connection fails, the receives for those sends may also learn
//     of it late. The sender must limit the bytes that it posts ahead of an earlier send, because the
//     receiver may have to buffer them.
//  35. AheadMismatch: a send and a receive with different Seq match if the one with the later Seq does
//     not have Ahead. Rule 7 also holds for a send that later sends have overtaken.
//  36. Overlap: however requests are interleaved, those with the same Seq match and complete in
//     posting order.
//
// Memory kinds:
//
//  37. Memory: rules 1 to 5 hold for every kind of memory in Caps.Kinds. Register returns
//     ErrNotSupported for other kinds.
package transport
