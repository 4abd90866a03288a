package main

import (
	"fmt"

	"github.com/mmcloughlin/avo/build"
	"github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

// constants are the broadcast values that one function keeps in registers.
type constants map[operand.Constant]reg.VecVirtual

// constantData holds the address of each constant in the data section, which all functions share.
var constantData = map[operand.Constant]operand.Mem{}

// broadcast emits code that loads each value into every lane of a register, unless the function
// already has it. Call it before the loop.
func (consts constants) broadcast(s isa, values ...operand.Constant) {
	for _, c := range values {
		if consts[c] != nil {
			continue
		}

		address := addressOf(c)
		v := s.vector()
		if c.Bytes() == 8 {
			build.VBROADCASTSD(address, v)
		} else {
			build.VBROADCASTSS(address, v)
		}
		consts[c] = v
	}
}

// addressOf returns the address of c in the data section, adding it on first use.
func addressOf(c operand.Constant) operand.Mem {
	address, ok := constantData[c]
	if !ok {
		address = build.ConstData(fmt.Sprintf("constant%d", len(constantData)), c)
		constantData[c] = address
	}
	return address
}
