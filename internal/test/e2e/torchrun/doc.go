// Package torchrun tests Ringo under PyTorch's launcher. Run it with ".ci/full pytorch".
package torchrun
