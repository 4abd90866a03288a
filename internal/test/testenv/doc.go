// Package testenv provides information about the machine and build that tests run on.
//
// By default, tests are deterministic and run on any machine. Four variables change that:
//
//   - RINGO_TEST_REQUIRE lists capabilities, such as "rdma,cuda" or "all,-rdma". A test that lacks one of
//     them fails instead of being skipped. See [Need].
//   - RINGO_TEST_SEED replaces the fixed seed of [Rand].
//   - RINGO_TEST_TIMED=1 enables upper bounds on real time, and the tests that are too slow for the gate. See [Timed]
//     and [Costly].
//   - RINGO_TEST_EXHAUSTIVE=1 runs all cases of the tests that otherwise run a sample. See [Exhaustive].
package testenv
