//go:build !purego

#include "textflag.h"

// func Write(b []byte)
// Issues PREFETCHW for each cache line of b. The assembler has no mnemonic for it.
TEXT ·Write(SB), NOSPLIT, $0-24
	MOVQ b_base+0(FP), AX
	MOVQ b_len+8(FP), CX

next:
	CMPQ CX, $0
	JLE  done
	BYTE $0x0F; BYTE $0x0D; BYTE $0x08 // PREFETCHW (AX)
	ADDQ $64, AX
	SUBQ $64, CX
	JMP  next

done:
	RET
