// Package torchrun tests Ringo under PyTorch's launcher. Run it with make test-torchrun.
package torchrun
