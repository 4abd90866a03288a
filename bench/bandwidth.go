package bench

import (
	"fmt"
	"math"
)

// Bandwidth is a rate in GB/s (10^9 bytes per second). NaN marks an undefined rate, such as the bus
// bandwidth of a single rank; it prints as "-" and is null in JSON.
type Bandwidth float64

func (b Bandwidth) defined() bool { return !math.IsNaN(float64(b)) }

// String formats b like nccl-tests: with two decimals, or fewer for large values. Below 1 GB/s it has four, so
// that it still shows the rate of a slow link.
func (b Bandwidth) String() string {
	if !b.defined() {
		return "-"
	}
	if 0 < b && b < 1 {
		return fmt.Sprintf("%.4f", float64(b))
	}
	return formatNumber(float64(b), 6)
}

// MarshalJSON encodes b as a number, or as null if it is undefined.
func (b Bandwidth) MarshalJSON() ([]byte, error) {
	if !b.defined() {
		return []byte("null"), nil
	}
	return fmt.Appendf(nil, "%.6g", float64(b)), nil
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (b *Bandwidth) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		*b = Bandwidth(math.NaN())
		return nil
	}
	_, err := fmt.Sscan(string(text), (*float64)(b))
	return err
}

// algorithmBandwidth returns algbw: size in bytes divided by the time in microseconds.
func algorithmBandwidth(size int, micros float64) Bandwidth {
	if size == 0 || micros <= 0 {
		return 0
	}
	bytesPerMicrosecond := float64(size) / micros
	return Bandwidth(bytesPerMicrosecond / 1e3)
}

// formatNumber formats v with up to two decimals in at most width characters. It falls back to
// scientific notation.
func formatNumber(v float64, width int) string {
	for decimals := 2; decimals >= 0; decimals-- {
		text := fmt.Sprintf("%.*f", decimals, v)
		if len(text) <= width {
			return text
		}
	}
	return fmt.Sprintf("%.1e", v)
}
