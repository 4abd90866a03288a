// Package linerate checks that the default algorithms can reach the line rate between emulated hosts, by comparing
// the bytes that the NICs count with the lower bound. It contains only tests.
package linerate
