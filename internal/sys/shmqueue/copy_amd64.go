//go:build !purego && !race

package shmqueue

import "golang.org/x/sys/cpu"

// hasFastStrings is set if the CPU has enhanced REP MOVSB.
var hasFastStrings = cpu.X86.HasERMS

// copyString copies src to dst with REP MOVSB. Its stores are ordered before later ones.
//
//go:noescape
func copyString(dst, src []byte)

// copyLines copies src, whose length is a positive multiple of CacheLine, to dst with non-temporal stores.
// They are ordered before later stores. dst must be aligned to CacheLine.
//
//go:noescape
func copyLines(dst, src []byte)
