// Package combination tests features together, because defects appear where two of them meet.
//
// A combination has one value of each dimension, such as the layout of the ranks, the kind of memory and
// the operation. The test generates combinations that cover every valid pair of values, or random ones,
// and runs each as a job of several processes that use only the public API. Every rank does this:
//
//	join, and form the group          dimensions layout, transport, cluster, fabric, gpudirect,
//	                                  pages, network, security, binding and group
//	start a receive                   pending
//	run and verify the operation,     operation, size, root, memory, mode, late, status
//	twice on the same buffers         and meanwhile
//	end the job, and check errors     ending and victim
//	check for leaks
//
// A job fails if a result differs from the serial reference, an error is wrong or missing, a rank hangs,
// logs a warning or leaks, or the algorithms or the bits of a sum differ from those of its baseline. The
// baseline is the same job with the first value of each dimension that must not affect them.
//
// In the overlapped modes, 16 independent collectives of small and pipelined sizes are in flight around the
// operation, also in the round that the ending interrupts.
//
// After each step, a rank checks its time account: the parts add up to its lifetime, none decreases, not even
// in a new group, and it has waited only for members of its groups. With status=queried, the late rank also
// inspects the job as "ringo status" does, and must see that the blocked ranks are waiting for it. At the
// end, the account's traffic must include every request of the operation.
//
// The dimensions cluster, fabric, gpudirect and pages give the hosts the GPUs, the NICs and the faults of package
// emulator. Each of their values lists the warnings that it may cause.
//
// With network=lossy, the switch drops TCP packets between the hosts from start to end, those of the store too.
//
// Ranks order their steps through the test process, not through the library. A late rank starts only when
// the others have done all that must not need a peer, so a call that waits for one hangs. A host whose
// ranks have closed their groups by then is unplugged, so data that Close has not delivered is lost.
//
// The seed determines the combinations and the delays of their faults. No job is repeated. Those with
// pending=past-timeout have a short OpTimeout, and those with ending=hang a short deadline. Both run only with
// RINGO_TEST_TIMED=1.
//
// To add a value or a dimension, add it to the table in dimensions_linux_test.go. If a defect needs three
// or more particular values, add them to regressions. A failure prints the command that runs its job alone.
//
//	.ci/run combination      # every valid pair of values
//	.ci/full random          # the pairs with a new seed and limits on real time
//	.ci/env go test ./internal/test/e2e/combination -combinations 200 -only memory=gpu,ending=kill
package combination
