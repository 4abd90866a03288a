// Package training measures the cost of package ddp with ranks that are processes. Run it with
// "make study NAME=ddp".
package training
