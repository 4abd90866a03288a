// Package training measures the cost of package ddp with ranks that are processes. Run "make bench-ddp".
package training
