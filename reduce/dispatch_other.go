//go:build !amd64 || purego

package reduce

// vectorKernels returns no variant: there is no assembly for this build.
func vectorKernels(opcode, Type) []Variant { return nil }

// vectorQuotients returns none: there is no assembly for this build.
func vectorQuotients(Type, finisher) []finisher { return nil }

// vectorSums returns none: there is no assembly for this build.
func vectorSums(_, _ Type) []sumFunc { return nil }

// vectorConversions returns none: there is no assembly for this build.
func vectorConversions(_, _ Type, _ converter) []converter { return nil }
