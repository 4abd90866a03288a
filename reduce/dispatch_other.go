//go:build !amd64 || purego

package reduce

// This build has no assembly kernels.

func vectorKernels(opcode, Type) []Variant { return nil }

func vectorQuotients(Type, finisher) []finisher { return nil }

func vectorSums(_, _ Type) []sumFunc { return nil }

func vectorConversions(_, _ Type, _ converter) []converter { return nil }
