// Package training measures the cost of package ddp with ranks that are processes, and the GoMLX example charlm
// on emulated hosts. Run it with "make study NAME=ddp" or "make study NAME=charlm".
package training
