// Package testenv provides information about the machine and build that tests run on.
//
// Tests that need special hardware or privileges call [Need] and are skipped if these are missing.
// Set RINGO_TEST_REQUIRE to a comma-separated list of capabilities, such as "rdma,cuda", to make those
// tests fail instead.
package testenv
