// What all kernels share. NVRTC compiles this text before each .cu file, without any header.
//
// A file is compiled once for each combination of element types. Bit i of HALF_TYPES says whether Values<i> is bfloat16 or float32, and a
// kernel's name ends in that number. Kernels compute in float32. Every index of an element has 64 bits.

typedef long long i64;
typedef unsigned short bf16;

#define DEVICE static __device__ __forceinline__
#define EACH(j) _Pragma("unroll") for (int j = 0; j < 8; j++)

#ifndef KERNEL
#define JOIN(name, types) name##_##types
#define NAME(name, types) JOIN(name, types)
#define KERNEL(threads, name) extern "C" __global__ void __launch_bounds__(threads) NAME(name, HALF_TYPES)
#endif

// A contiguous tensor that starts at a multiple of 16 bytes; null if the caller has none.
template <int type> struct Values { void* address; };
#define IS_HALF(type) ((HALF_TYPES >> (type)) & 1)

// A thread moves eight elements at a time, which are one or two loads of 16 bytes.
struct Eight { float v[8]; };

DEVICE float widen_low(unsigned pair) { return __uint_as_float(pair << 16); }
DEVICE float widen_high(unsigned pair) { return __uint_as_float(pair & 0xffff0000u); }

// Rounds two values to the nearest even bfloat16.
DEVICE unsigned narrow(float low, float high) {
#if defined(__CUDA_ARCH__) && __CUDA_ARCH__ >= 800
  unsigned pair;
  asm("cvt.rn.bf16x2.f32 %0, %1, %2;" : "=r"(pair) : "f"(high), "f"(low));
  return pair;
#else
  unsigned a = __float_as_uint(low), b = __float_as_uint(high);
  a = low == low ? a + 0x7fffu + (a >> 16 & 1) : 0x7fff0000u;
  b = high == high ? b + 0x7fffu + (b >> 16 & 1) : 0x7fff0000u;
  return a >> 16 | (b & 0xffff0000u);
#endif
}

DEVICE Eight load(const float* values, i64 at) {
  float4 a = *(const float4*)(values + at), b = *(const float4*)(values + at + 4);
  return {{a.x, a.y, a.z, a.w, b.x, b.y, b.z, b.w}};
}

DEVICE void store(float* values, i64 at, const Eight& e) {
  *(float4*)(values + at) = make_float4(e.v[0], e.v[1], e.v[2], e.v[3]);
  *(float4*)(values + at + 4) = make_float4(e.v[4], e.v[5], e.v[6], e.v[7]);
}

template <int type> DEVICE Eight load(Values<type> values, i64 at) {
  if (!IS_HALF(type)) return load((const float*)values.address, at);
  uint4 u = *(const uint4*)((const bf16*)values.address + at);
  return {{widen_low(u.x), widen_high(u.x), widen_low(u.y), widen_high(u.y),
           widen_low(u.z), widen_high(u.z), widen_low(u.w), widen_high(u.w)}};
}

template <int type> DEVICE void store(Values<type> values, i64 at, const Eight& e) {
  if (!IS_HALF(type)) return store((float*)values.address, at, e);
  *(uint4*)((bf16*)values.address + at) =
      make_uint4(narrow(e.v[0], e.v[1]), narrow(e.v[2], e.v[3]), narrow(e.v[4], e.v[5]), narrow(e.v[6], e.v[7]));
}

template <int type> DEVICE float load_one(Values<type> values, i64 at) {
  return IS_HALF(type) ? widen_low(((const bf16*)values.address)[at]) : ((const float*)values.address)[at];
}

template <int type> DEVICE void store_one(Values<type> values, i64 at, float value) {
  if (IS_HALF(type)) ((bf16*)values.address)[at] = (bf16)narrow(value, 0.f);
  else ((float*)values.address)[at] = value;
}

// Returns a value as it would be after storing and loading it.
template <int type> DEVICE float round_like(Values<type>, float value) { return IS_HALF(type) ? widen_low(narrow(value, 0.f)) : value; }

#define LOWEST -3.4e38f

template <bool is_max> DEVICE float reduce_in_warp(float value, int lanes) {
  for (int mask = lanes / 2; mask > 0; mask >>= 1) {
    float other = __shfl_xor_sync(0xffffffffu, value, mask);
    value = is_max ? fmaxf(value, other) : value + other;
  }
  return value;
}

// Gives each of `lanes` neighbouring threads their sum or maximum, in a fixed order. `lanes` is a power of two up to 32, or else the whole
// block, which consists of whole warps. Every thread of the block must call this.
template <bool is_max> DEVICE float reduce(float value, int lanes) {
  if (lanes <= 32) return reduce_in_warp<is_max>(value, lanes);
  __shared__ float of_warps[32];
  int lane = threadIdx.x % 32;
  value = reduce_in_warp<is_max>(value, 32);
  __syncthreads();  // the previous call has read its results
  if (lane == 0) of_warps[threadIdx.x / 32] = value;
  __syncthreads();
  return reduce_in_warp<is_max>(lane < lanes / 32 ? of_warps[lane] : is_max ? LOWEST : 0.f, 32);
}
