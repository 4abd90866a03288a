// Package soak checks that long-lived ranks do not accumulate memory, descriptors or goroutines.
package soak
