//go:build !purego

package reduce

// These functions are implemented in vector_arm64.s.

//go:noescape
func sumFloat32NEON(dst, a, b *byte, n int)

//go:noescape
func prodFloat32NEON(dst, a, b *byte, n int)

//go:noescape
func minFloat32NEON(dst, a, b *byte, n int)

//go:noescape
func maxFloat32NEON(dst, a, b *byte, n int)

//go:noescape
func quotientFloat32NEON(x *byte, n int, by float32)

//go:noescape
func multiSumFloat32NEON(dst *byte, xs **byte, count, n, ranks int)

//go:noescape
func sumF16NEON(dst, a, b *byte, n int)

//go:noescape
func prodF16NEON(dst, a, b *byte, n int)

//go:noescape
func minF16NEON(dst, a, b *byte, n int)

//go:noescape
func maxF16NEON(dst, a, b *byte, n int)

//go:noescape
func quotientF16NEON(x *byte, n int, by float32)

//go:noescape
func multiSumF16NEON(dst *byte, xs **byte, count, n, ranks int)

//go:noescape
func sumBF16NEON(dst, a, b *byte, n int)

//go:noescape
func prodBF16NEON(dst, a, b *byte, n int)

//go:noescape
func minBF16NEON(dst, a, b *byte, n int)

//go:noescape
func maxBF16NEON(dst, a, b *byte, n int)

//go:noescape
func quotientBF16NEON(x *byte, n int, by float32)

//go:noescape
func multiSumBF16NEON(dst *byte, xs **byte, count, n, ranks int)

//go:noescape
func convertF16ToFloat32NEON(dst, src *byte, n int, factor float32)

//go:noescape
func convertBF16ToFloat32NEON(dst, src *byte, n int, factor float32)

//go:noescape
func convertFloat32ToF16NEON(dst, src *byte, n int, factor float32)

//go:noescape
func convertFloat32ToBF16NEON(dst, src *byte, n int, factor float32)

//go:noescape
func convertFloat32ToFloat32NEON(dst, src *byte, n int, factor float32)

//go:noescape
func sumInt8BlockNEON(dst, a, b *byte, blocks int)

//go:noescape
func quantizeFloat32NEON(dst, src *byte, blocks int)

//go:noescape
func quantizeF16NEON(dst, src *byte, blocks int)

//go:noescape
func quantizeBF16NEON(dst, src *byte, blocks int)

//go:noescape
func dequantizeFloat32NEON(dst, src *byte, blocks int)

//go:noescape
func dequantizeF16NEON(dst, src *byte, blocks int)

//go:noescape
func dequantizeBF16NEON(dst, src *byte, blocks int)
