// Package linerate measures how well the default algorithms use the network between emulated hosts:
// the bytes that the NICs count, and the share of a shaped link's rate. It contains only tests.
package linerate
