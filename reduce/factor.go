package reduce

// Prescale returns op on contributions that are multiplied first: this rank's is factor·x, computed in op's Accumulator. Ranks may
// have different factors. A second factor multiplies the first. It is for Sum and Avg on floating-point numbers; Fold answers an
// error for others.
func (op Op) Prescale(factor float64) Op {
	if op.scaled {
		factor *= op.factor
	}
	op.scaled, op.factor = true, factor
	return op
}

// Factor returns what Times was given, or 1, and whether it was called.
func (op Op) Factor() (factor float64, scaled bool) {
	if !op.scaled {
		return 1, false
	}
	return op.factor, true
}

// Unscaled returns op without its factor, for contributions that have been multiplied.
func (op Op) Unscaled() Op {
	op.scaled, op.factor = false, 0
	return op
}

// validPrescale reports whether t's elements may have the factor that op has, if any.
func (op Op) validPrescale(t Type) bool { return !op.scaled || op.code == opSum && t.isFloat() }
