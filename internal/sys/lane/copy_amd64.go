//go:build !purego && !race

package lane

import "golang.org/x/sys/cpu"

// gainsFromNonTemporal is set if non-temporal stores are known to be faster for a far reader; see distance.go.
var gainsFromNonTemporal = vendorPrefix() == authenticAMD

// authenticAMD is "Auth", with which the vendor string of AMD's CPUs begins.
const authenticAMD = 'A' | 'u'<<8 | 't'<<16 | 'h'<<24

// vendorPrefix returns the first four bytes of the CPU's vendor string. Package cpu does not report it.
func vendorPrefix() uint32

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
