// Package field contains end-to-end tests of deployment problems such as disconnected networks,
// unreachable hosts, frozen processes and conflicting jobs. The tests run on emulated hosts and
// require root. They spend most of their time waiting for timeouts. Their limits on real time apply only
// with RINGO_TEST_TIMED=1, as in ".ci/full timed".
package field
