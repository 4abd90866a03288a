// Package prefetch hides the latency of cache lines that other CPUs share.
package prefetch
