// Package torchrun tests Ringo under PyTorch's launcher. Run it with ".ci/full training".
package torchrun
