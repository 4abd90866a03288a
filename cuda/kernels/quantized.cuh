// The arithmetic of reduce.Int8Block. It matches the methods of int8Block in package reduce bit for bit, even for NaNs, because
// ranks with GPU buffers and ranks with host buffers must decode the same result.
#pragma once

#include "arithmetic.cuh"

// A thread works through a whole block, and few threads share a multiprocessor. Its loops over the block are therefore unrolled far
// enough for their loads to overlap.
#define BATCHED _Pragma("unroll 8")

constexpr int BLOCK_ELEMENTS = 128;
constexpr int BLOCK_WORDS = BLOCK_ELEMENTS / 4;
constexpr int BLOCK_SIZE = BLOCK_ELEMENTS + sizeof(float); // bytes

constexpr float MAX_LEVEL = 127;
constexpr float BOOST = 65536.f * 65536 * 65536 * 65536; // 2^64, the inverse of tiny
constexpr u32 LEAST_DIVISOR_BITS = (127 - 100) << 23;
constexpr u32 MAGNITUDE_MASK = 0x7fffffff, INFINITY_BITS = 0x7f800000, NAN_BITS = 0x7fc00000;

// value_of returns the value of the level in the lowest byte of word. The only NaN that a scale can be is NAN_BITS. The CPU's
// multiplication keeps those bits, but the GPU's would change them.
__device__ inline float value_of(u32 word, float scale) {
	if (scale != scale) return scale;
	const float level = (float)((i32)(word << 24) >> 24);
	return MUL(MUL(level, 1 / MAX_LEVEL), scale);
}

// level_of rounds x to the nearest integer, and returns its lowest byte. The floats next to 1.5·2^23 are consecutive integers.
__device__ inline u32 level_of(float x) { return bits<u32>(ADD(x, 1.5f * (1 << 23))) & 0xff; }

// scale_at returns the scale of the block at p.
__device__ inline float scale_at(const u8 *p) { return load<float>(p + BLOCK_ELEMENTS); }

// An int8_block belongs to one thread. In a buffer, it may have any alignment.
struct int8_block {
	u32 levels[BLOCK_WORDS]; // four in each word
	float scale;

	__device__ void read(const u8 *p) {
		if ((u64)p % 4 == 0) {
			BATCHED for (int w = 0; w < BLOCK_WORDS; w++) levels[w] = ((const u32 *)p)[w];
		} else {
			ROLLED for (int w = 0; w < BLOCK_WORDS; w++) levels[w] = gather(p + 4 * w, 4);
		}
		scale = scale_at(p);
	}

	__device__ void write(u8 *p) const {
		ROLLED for (int w = 0; w < BLOCK_WORDS; w++) store<u32>(p + 4 * w, levels[w]);
		store<float>(p + BLOCK_ELEMENTS, scale);
	}

	__device__ void set_nan() {
		ROLLED for (int w = 0; w < BLOCK_WORDS; w++) levels[w] = 0;
		scale = bits<float>(NAN_BITS);
	}

	// encode rounds each of the values to the nearest level. If any is not finite, the whole block becomes NaN.
	__device__ void encode(const float *values) {
		u32 largest = 0;
		BATCHED for (int i = 0; i < BLOCK_ELEMENTS; i++) largest = max(largest, bits<u32>(values[i]) & MAGNITUDE_MASK);
		if (largest >= INFINITY_BITS) {
			set_nan();
			return;
		}
		scale = bits<float>(largest);

		const float boost = scale < 1 / BOOST ? BOOST : 1;
		const u32 divisor = max(bits<u32>(MUL(scale, boost)), LEAST_DIVISOR_BITS);
		const float per_unit = DIV(MAX_LEVEL, bits<float>(divisor));
		BATCHED for (int w = 0; w < BLOCK_WORDS; w++) {
			u32 word = 0;
			UNROLL for (int k = 0; k < 4; k++) word |= level_of(MUL(MUL(values[4 * w + k], boost), per_unit)) << 8 * k;
			levels[w] = word;
		}
	}

	// add adds the block at p, and rounds the sums to new levels.
	__device__ void add(const u8 *p) {
		int8_block other;
		other.read(p);

		float sums[BLOCK_ELEMENTS];
		BATCHED for (int w = 0; w < BLOCK_WORDS; w++) {
			UNROLL for (int k = 0; k < 4; k++) {
				sums[4 * w + k] = ADD(value_of(levels[w] >> 8 * k, scale), value_of(other.levels[w] >> 8 * k, other.scale));
			}
		}
		encode(sums);
	}

	__device__ void multiply(float factor) {
		scale = MUL(scale, factor);
		if ((bits<u32>(scale) & MAGNITUDE_MASK) >= INFINITY_BITS) set_nan();
	}

	__device__ void divide(u32 ranks) {
		if (scale == scale) scale = DIV(scale, (float)ranks);
	}
};
