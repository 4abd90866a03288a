// Package torchrun tests Ringo under PyTorch's launcher. Run it with "make e2e SUITE=torchrun".
package torchrun
