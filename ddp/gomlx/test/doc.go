// Package test runs whole training programs under "ringo run", interrupts them, and compares their results with
// those of one uninterrupted process.
package test
