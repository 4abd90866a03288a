// GPU implementations of reduce.Reducer (the fold_* and mix_* kernels, for up to 64 operands), of
// reduce.Convert, of batches of copies and of checksums. Run make generate-cuda to compile them.
//
// Each thread processes 16-byte vectors where the operands' alignment allows it, and single
// elements otherwise. It reads all operands before it writes, so dst may alias an operand.

#include "arithmetic.cuh"
#include "quantized.cuh"

// fold holds the parameters of a reduction kernel. It must match foldParams in kernels.go.
struct fold {
	u8 *dst;
	u64 n;    // number of elements
	u64 head; // elements before the first aligned vector
	u64 body; // number of aligned vectors
	arithmetic how;
	u32 count; // number of operands in xs
	const u8 *xs[64];
	u64 scaled; // multiply each operand by its factor
	double factors[64];
	u64 wide_xs;  // for mix_*: bit i is set if operand i has the accumulator type
	u64 wide_dst; // for mix_*: dst has the accumulator type
};

// scale multiplies N elements of operand i by its factor. Only floating-point types have factors.
template <class T, int N, class A> __device__ inline void scale(const fold &, u32, A *) {}

template <class T, int N> __device__ inline void scale(const fold &f, u32 i, double *b) {
	UNROLL for (int k = 0; k < N; k++) b[k] = DMUL(b[k], f.factors[i]);
}

template <class T, int N> __device__ inline void scale(const fold &f, u32 i, float *b) {
	UNROLL for (int k = 0; k < N; k++) b[k] = MUL(b[k], (float)f.factors[i]);
	if (f.how.narrow) {
		UNROLL for (int k = 0; k < N; k++) b[k] = element<T, float>::rounded(b[k]);
	}
}

// combine reduces the N elements at byte offset at. For vectors, it prefetches the next operand
// while reducing the current one.
template <class Ops, class T, class A, int N> __device__ inline void combine(const fold &f, u64 at) {
	lanes<T, N> x, next;
	accumulator<Ops, T, A, N> sum;
	A b[N];
	if (N > 1) next.all = *(const vec16 *)(f.xs[0] + at);
	ROLLED for (u32 i = 0; i < f.count; i++) {
		if (N == 1) {
			x.one[0] = load<T>(f.xs[i] + at);
		} else {
			x = next;
			if (i + 1 < f.count) next.all = *(const vec16 *)(f.xs[i + 1] + at);
		}
		sum.widen(f.how, b, x);
		if (f.scaled) scale<T, N>(f, i, b);
		sum.add(f.how, b, i == 0);
	}

	x = sum.result(f.how);
	if (N == 1) store<T>(f.dst + at, x.one[0]);
	else *(vec16 *)(f.dst + at) = x.all;
}

// reduce_grid reduces the buffer with grid-stride loops: the body as vectors of P, and the head and
// tail as single elements of T.
template <class Ops, class P, class T, class A> __device__ inline void reduce_grid(const fold &f) {
	const u64 self = (u64)blockIdx.x * blockDim.x + threadIdx.x, all = (u64)gridDim.x * blockDim.x, each = 16 / sizeof(T);
	ROLLED for (u64 i = self; i < f.body; i += all) combine<Ops, P, A, 16 / sizeof(P)>(f, f.head * sizeof(T) + i * 16);
	const u64 tail = f.head + f.body * each;
	ROLLED for (u64 i = self; i < f.head + (f.n - tail); i += all)
		combine<Ops, T, A, 1>(f, (i < f.head ? i : i - f.head + tail) * sizeof(T));
}

#define FOLD(name, Ops, P, T, A) \
	extern "C" __global__ void fold_##name(const fold f) { reduce_grid<Ops, P, T, A>(f); }

FOLDS(FOLD)

// The mix_* kernels reduce operands of which some have the element type T and others the wider
// accumulator type A, such as bfloat16 inputs and a float32 partial sum.

// vectors holds N elements that fill whole vectors.
template <class T, int N> union vectors {
	vec16 all[(N * sizeof(T) + 15) / 16];
	T one[N];
	__device__ vectors() {}
};

// load_as reads the N elements of type T from index first of an array, and widens them.
template <class T, class A, int N> __device__ inline void load_as(A *a, const u8 *array, u64 first) {
	const u8 *p = array + first * sizeof(T);
	vectors<T, N> x;
	if (N == 1) x.one[0] = load<T>(p);
	UNROLL for (int v = 0; v < N * (int)sizeof(T) / 16; v++) x.all[v] = ((const vec16 *)p)[v];
	UNROLL for (int k = 0; k < N; k++) a[k] = element<T, A>::widen(x.one[k], 0);
}

// store_as is the inverse of load_as.
template <class T, class A, int N> __device__ inline void store_as(u8 *array, u64 first, const A *a) {
	u8 *p = array + first * sizeof(T);
	vectors<T, N> x;
	UNROLL for (int k = 0; k < N; k++) x.one[k] = element<T, A>::rounded(a[k]);
	if (N == 1) store<T>(p, x.one[0]);
	UNROLL for (int v = 0; v < N * (int)sizeof(T) / 16; v++) ((vec16 *)p)[v] = x.all[v];
}

// mix reduces the N elements from index first.
template <class T, class A, int N> __device__ inline void mix(const fold &f, u64 first) {
	A a[N] = {}, b[N];
	ROLLED for (u32 i = 0; i < f.count; i++) {
		if (f.wide_xs >> i & 1) load_as<A, A, N>(b, f.xs[i], first);
		else load_as<T, A, N>(b, f.xs[i], first);
		UNROLL for (int k = 0; k < N; k++) b[k] = traits<A>::mul(b[k], (A)f.factors[i]);

		if (i == 0) {
			UNROLL for (int k = 0; k < N; k++) a[k] = b[k];
		} else {
			sums::step<A, N>(f.how.op, a, b);
		}
	}

	if (f.how.divisor != 0) {
		UNROLL for (int k = 0; k < N; k++) a[k] = traits<A>::div(a[k], f.how.divisor);
	}
	if (f.wide_dst) store_as<A, A, N>(f.dst, first, a);
	else store_as<T, A, N>(f.dst, first, a);
}

// mix_grid is like reduce_grid. The body counts vectors of T, and there is no head.
template <class T, class A> __device__ inline void mix_grid(const fold &f) {
	const u64 self = (u64)blockIdx.x * blockDim.x + threadIdx.x, all = (u64)gridDim.x * blockDim.x;
	const int each = 16 / sizeof(T);
	ROLLED for (u64 i = self; i < f.body; i += all) mix<T, A, each>(f, i * each);
	ROLLED for (u64 i = f.body * each + self; i < f.n; i += all) mix<T, A, 1>(f, i);
}

#define MIX(name, T, A) \
	extern "C" __global__ void mix_##name(const fold f) { mix_grid<T, A>(f); }

MIX(float16_float32, f16, float)
MIX(float16_float64, f16, double)
MIX(bfloat16_float32, bf16, float)
MIX(bfloat16_float64, bf16, double)
MIX(float32_float64, float, double)

// batch holds the parameters of the copy kernel. It must match copyParams in copy.go.
struct batch {
	u64 count;
	struct {
		u8 *dst;
		const u8 *src;
		u64 n; // bytes
	} copies[32];
};

// copy_as copies n bytes in units of T, except at the ends. dst and src must be equal modulo its size.
template <class T> __device__ inline void copy_as(u8 *dst, const u8 *src, u64 n, u64 self, u64 all) {
	const u64 to_boundary = -(u64)dst % sizeof(T);
	const u64 head = to_boundary < n ? to_boundary : n;
	const u64 body = (n - head) / sizeof(T);
	ROLLED for (u64 i = self; i < head; i += all) dst[i] = src[i];
	ROLLED for (u64 i = self; i < body; i += all) ((T *)(dst + head))[i] = ((const T *)(src + head))[i];
	ROLLED for (u64 i = head + body * sizeof(T) + self; i < n; i += all) dst[i] = src[i];
}

// copy_batch runs independent copies. They take the blocks in turns, so that the links to all peers are
// busy at once. The number of blocks must be a multiple of the number of copies.
extern "C" __global__ void copy_batch(const batch b) {
	const u32 count = (u32)b.count, index = blockIdx.x % count;
	const u64 self = (u64)(blockIdx.x / count) * blockDim.x + threadIdx.x, all = (u64)(gridDim.x / count) * blockDim.x;
	u8 *dst = b.copies[index].dst;
	const u8 *src = b.copies[index].src;
	const u64 n = b.copies[index].n;

	const u64 distance = (u64)dst - (u64)src;
	if (distance % 16 == 0) copy_as<vec16>(dst, src, n, self, all);
	else if (distance % 4 == 0) copy_as<u32>(dst, src, n, self, all);
	else copy_as<u8>(dst, src, n, self, all);
}

// conversion holds the parameters of the convert kernel. It must match convertParams in kernels.go.
struct conversion {
	u8 *dst;
	const u8 *src;
	u64 n;
	double factor;
	u32 to, from;
};

enum type { INT8, UINT8, INT16, UINT16, INT32, UINT32, INT64, UINT64, INT128, F16, BF16, F32, F64 };

__device__ inline int size(u32 t) {
	if (t < INT128) return 1 << t / 2;
	return t == INT128 ? 16 : t == F64 ? 8 : t == F32 ? 4 : 2;
}

// resize truncates or extends an integer.
__device__ inline void resize(u32 to, u8 *dst, u32 from, const u8 *src) {
	const int have = size(from) < 8 ? size(from) : 8, want = size(to);
	const u64 x = gather(src, have), sign = from % 2 == 0 && from != INT128 ? (u64)1 << (8 * have - 1) : 0;
	const u64 wide = (x ^ sign) - sign;
	scatter(dst, want < 8 ? want : 8, wide);
	if (want == 16) scatter(dst + 8, 8, sign && (i64)wide < 0 ? ~(u64)0 : 0);
}

__device__ inline float load_float(u32 from, const u8 *p) {
	if (from == F16) return load<f16>(p);
	if (from == BF16) return load<bf16>(p);
	return load<float>(p);
}

// put rounds x to the given type and stores it.
__device__ inline void put(u32 to, u8 *p, float x) {
	if (to == F16) store<f16>(p, f16::of(x));
	else if (to == BF16) store<bf16>(p, bf16::of(x));
	else store<float>(p, x);
}

extern "C" __global__ void convert(const conversion c) {
	const u64 self = (u64)blockIdx.x * blockDim.x + threadIdx.x, all = (u64)gridDim.x * blockDim.x;
	ROLLED for (u64 i = self; i < c.n; i += all) {
		const u8 *src = c.src + i * size(c.from);
		u8 *dst = c.dst + i * size(c.to);
		if (c.from <= INT128) {
			resize(c.to, dst, c.from, src);
		} else if (c.from != F64 && c.to != F64) {
			put(c.to, dst, MUL(load_float(c.from, src), (float)c.factor));
		} else {
			const double x = DMUL(c.from == F64 ? load<double>(src) : (double)load_float(c.from, src), c.factor);
			if (c.to == F64) store<double>(dst, x);
			else put(c.to, dst, c.to == F32 ? (float)x : round_to_odd(x));
		}
	}
}

// In quantize and fold_int8block, each thread takes whole elements of type reduce.Int8Block, so no threads have to agree on a scale.

// load_vectors loads the values of a whole block from p, which is aligned to a vector.
template <class T> __device__ inline void load_vectors(float *values, const u8 *p) {
	constexpr int N = sizeof(vec16) / sizeof(T);
	BATCHED for (int v = 0; v < BLOCK_ELEMENTS / N; v++) {
		lanes<T, N> x;
		x.all = ((const vec16 *)p)[v];
		UNROLL for (int k = 0; k < N; k++) values[v * N + k] = x.one[k];
	}
}

// load_values loads the values of the block that begins with value number first of c.src. Zeros follow the last value.
__device__ inline void load_values(float *values, const conversion &c, u64 first) {
	const u8 *p = c.src + first * size(c.from);
	if (first + BLOCK_ELEMENTS > c.n || (u64)p % sizeof(vec16) != 0) {
		ROLLED for (int i = 0; i < BLOCK_ELEMENTS; i++) values[i] = first + i < c.n ? load_float(c.from, p + i * size(c.from)) : 0;
		return;
	}

	if (c.from == F16) load_vectors<f16>(values, p);
	else if (c.from == BF16) load_vectors<bf16>(values, p);
	else load_vectors<float>(values, p);
}

// quantize converts c.n values.
extern "C" __global__ void quantize(const conversion c) {
	const u64 self = (u64)blockIdx.x * blockDim.x + threadIdx.x, all = (u64)gridDim.x * blockDim.x;
	ROLLED for (u64 n = self; n * BLOCK_ELEMENTS < c.n; n += all) {
		float values[BLOCK_ELEMENTS];
		load_values(values, c, n * BLOCK_ELEMENTS);

		int8_block b;
		b.encode(values);
		b.multiply((float)c.factor);
		b.write(c.dst + n * BLOCK_SIZE);
	}
}

// fold_int8block sums f.n blocks of each operand.
extern "C" __global__ void fold_int8block(const fold f) {
	const u64 self = (u64)blockIdx.x * blockDim.x + threadIdx.x, all = (u64)gridDim.x * blockDim.x;
	ROLLED for (u64 n = self; n < f.n; n += all) {
		int8_block sum;
		sum.read(f.xs[0] + n * BLOCK_SIZE);
		ROLLED for (u32 i = 1; i < f.count; i++) sum.add(f.xs[i] + n * BLOCK_SIZE);
		if (f.how.divisor != 0) sum.divide(f.how.divisor);
		sum.write(f.dst + n * BLOCK_SIZE);
	}
}

// dequantize writes c.n values.
extern "C" __global__ void dequantize(const conversion c) {
	const u64 self = (u64)blockIdx.x * blockDim.x + threadIdx.x, all = (u64)gridDim.x * blockDim.x;
	ROLLED for (u64 i = self; i < c.n; i += all) {
		const u8 *block = c.src + i / BLOCK_ELEMENTS * BLOCK_SIZE;
		put(c.to, c.dst + i * size(c.to), value_of(block[i % BLOCK_ELEMENTS], scale_at(block)));
	}
}

// crc_rows holds the parameters of fold_crc. It must match checksumParams in checksum.go, which explains the method.
struct crc_rows {
	u32 *dst;
	const u8 *src;
	u64 rows;
	u32 factor;
};

// crc_multiply is the function multiply of package crc.
__device__ inline u32 crc_multiply(u32 a, u32 b) {
	constexpr u32 IEEE = 0xedb88320;
	u32 product = 0;
	UNROLL for (int bit = 31; bit >= 0; bit--) {
		product ^= (a >> bit & 1) * b;
		b = b >> 1 ^ (b & 1) * IEEE; // times x
	}
	return product;
}

// fold_crc folds rows that have one word for each thread of the grid.
extern "C" __global__ void fold_crc(const crc_rows c) {
	const u64 self = (u64)blockIdx.x * blockDim.x + threadIdx.x, all = (u64)gridDim.x * blockDim.x;
	u32 sum = 0;
	ROLLED for (u64 row = 0; row < c.rows; row++) {
		const u32 word = load<u32>(c.src + (row * all + self) * sizeof(u32));
		sum = crc_multiply(sum, c.factor) ^ word;
	}
	c.dst[self] = sum;
}
