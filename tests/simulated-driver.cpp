// NVIDIA's driver for the devices of simulated-gpu.cpp. ./test gpu compiles it as libcuda.so.1, together with Skein's CUDA C sources.
//
// It loads only what the real NVRTC has compiled, and then runs the same source on an x86-64 CPU: block after block, with a block's threads
// as fibers that meet at barriers and shuffles. That tests a kernel's arithmetic, its indices and its launch, but not races between
// threads, a GPU's own rounding, or speed.
#include <atomic>
#include <bit>
#include <cmath>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <functional>
#include <map>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

extern "C" {
void* simulatedHostAddress(const void* address);
void simulatedLaunch(int device, const char* description, void (*work)(void*), void* data);

// Saves the registers and the stack pointer, and continues on another stack.
__attribute__((visibility("hidden"))) void SwitchStack(void** from, void* to);
}

asm(R"(.text
SwitchStack:
  push %rbp; push %rbx; push %r12; push %r13; push %r14; push %r15
  mov %rsp, (%rdi)
  mov %rsi, %rsp
  pop %r15; pop %r14; pop %r13; pop %r12; pop %rbx; pop %rbp
  ret)");

namespace {
constexpr unsigned Warp = 32, MaxThreads = 1024, StackWords = 2048, SavedRegisters = 6;

// The state of the one launch that runs at a time.
struct { unsigned x; } threadIdx, blockIdx, blockDim, gridDim;
int HALF_TYPES;
std::function<void()> body;
alignas(16) void* stacks[MaxThreads][StackWords];
void *fibers[MaxThreads], *scheduler;
bool hasEnded[MaxThreads];

void Yield() { SwitchStack(&fibers[threadIdx.x], scheduler); }

void RunThread() {
  body();
  hasEnded[threadIdx.x] = true;
  Yield();
}

void RunBlock() {
  for (unsigned thread = 0; thread < blockDim.x; thread++) {
    hasEnded[thread] = false;
    stacks[thread][StackWords - 2] = reinterpret_cast<void*>(RunThread);
    fibers[thread] = &stacks[thread][StackWords - 2 - SavedRegisters];
  }

  for (bool isRunning = true; std::exchange(isRunning, false);) {
    for (threadIdx.x = 0; threadIdx.x < blockDim.x; threadIdx.x++) {
      if (hasEnded[threadIdx.x]) continue;
      isRunning = true;
      SwitchStack(&scheduler, fibers[threadIdx.x]);
    }
  }
}

struct Barrier {
  unsigned arrived;
  volatile unsigned round;

  void Wait(unsigned threads) {
    unsigned entered = round;
    if (++arrived == threads) {
      arrived = 0;
      round = entered + 1;
    }

    while (round == entered) Yield();
  }
} ofBlock, ofWarps[MaxThreads / Warp];

// What CUDA C has built in.
void __syncthreads() { ofBlock.Wait(blockDim.x); }

float __shfl_xor_sync(unsigned, float value, int mask) {
  static volatile float values[MaxThreads];
  unsigned thread = threadIdx.x;
  values[thread] = value;
  ofWarps[thread / Warp].Wait(Warp);
  value = values[thread ^ mask];
  ofWarps[thread / Warp].Wait(Warp);
  return value;
}

struct alignas(16) uint4 { unsigned x, y, z, w; };
struct alignas(16) float4 { float x, y, z, w; };
#define make_uint4(...) uint4{__VA_ARGS__}
#define make_float4(...) float4{__VA_ARGS__}
#define __uint_as_float std::bit_cast<float, unsigned>
#define __float_as_uint std::bit_cast<unsigned, float>
#define __expf expf
#define __fdividef(a, b) ((a) / (b))
#define rsqrtf(x) (1.f / sqrtf(x))
#define __device__
#define __forceinline__ inline
#define __shared__ static volatile
#define KERNEL(threads, name) constexpr unsigned name##_threads = threads; void name

#include "../src/Skein.Training/Kernels/Cuda/common.cuh"

#include "../src/Skein.Training/Kernels/Activations/gated.cu"
#include "../src/Skein.Training/Kernels/CrossEntropy/cross_entropy.cu"
#include "../src/Skein.Training/Kernels/Norms/rms_norm.cu"
#include "../src/Skein.Training/Kernels/Rotary/rotary.cu"
#include "../src/Skein.Training/Kernels/Updates/adam.cu"

enum Status { Success, InvalidValue, InvalidImage = 200, InvalidContext, NotFound = 500, IllegalAddress = 700, MisalignedAddress = 716 };

// Gives a kernel's arguments host addresses, and describes them for the log: a number as itself, and an address as 1, or 0 if it is null.
struct Arguments {
  Status status = Success;
  std::string description;

  template <class T> void Translate(T*& address) {
    T* host = static_cast<T*>(simulatedHostAddress(address));
    if (address != nullptr && host == address) status = IllegalAddress;
    address = host;
  }

  template <class T> void Prepare(T& number) { description += " " + std::to_string(number); }

  template <class T> void Prepare(T*& address) {
    Translate(address);
    description += address == nullptr ? " 0" : " 1";
  }

  template <int type> void Prepare(Values<type>& values) {
    if (reinterpret_cast<uintptr_t>(values.address) % 16 != 0) status = MisalignedAddress;
    Prepare(values.address);
  }

  // The entries beyond the count are undefined, so none is checked.
  void Prepare(AdamTensors& tensors) {
    Status before = status;
    for (AdamTensor& t : tensors.at) {
      Translate(t.weights), Translate(t.gradients), Translate(t.means), Translate(t.squares), Translate(t.rounded);
    }

    status = before;
  }
};

struct Kernel {
  unsigned maxThreads;
  std::function<std::function<void()>(void** given, Arguments& arguments)> bind;
  std::string name;
  int halfTypes;
};

template <class... Parameters> Kernel Describe(void (*kernel)(Parameters...), unsigned maxThreads) {
  return {maxThreads, [kernel](void** given, Arguments& arguments) {
            std::tuple<Parameters...> values{*static_cast<Parameters*>(*given++)...};
            std::apply([&](auto&... value) { (arguments.Prepare(value), ...); }, values);
            return [=] { std::apply(kernel, values); };
          }};
}

#define LIST(name) {#name, Describe(name, name##_threads)}
const std::map<std::string, Kernel> kernels = {LIST(adam),           LIST(cross_entropy),    LIST(gated_forward),     LIST(gated_backward),
                                               LIST(rotate),         LIST(rms_norm_forward), LIST(rms_norm_backward)};

// A context is the number of its device plus one.
thread_local std::vector<intptr_t> contexts;
std::atomic<unsigned> skippedBlocks;

template <class T> int Return(T* target, T value) {
  *target = value;
  return Success;
}
}  // namespace

extern "C" {
// Makes every launch leave out its first blocks. That breaks a kernel, or lets a test reach the end of a tensor that it cannot allocate.
void simulatedSkipBlocks(unsigned blocks) { skippedBlocks = blocks; }

// NVRTC asks any driver that it finds for private functions.
int cuGetExportTable(const void** table, const void*) {
  static const size_t empty[16] = {};
  return Return<const void*>(table, empty);
}

int cuInit(unsigned) { return Success; }
int cuGetErrorString(int, const char** text) { return Return<const char*>(text, "error of the simulated driver"); }
int cuDeviceGet(int* device, int index) { return Return(device, index); }
int cuDevicePrimaryCtxRetain(intptr_t* context, int device) { return Return<intptr_t>(context, device + 1); }
int cuCtxPushCurrent_v2(intptr_t context) { return contexts.push_back(context), Success; }

int cuCtxPopCurrent_v2(intptr_t* context) {
  if (contexts.empty()) return InvalidContext;
  *context = contexts.back();
  return contexts.pop_back(), Success;
}

// The compute capability is that of simulated-cuda.cpp. With two multiprocessors, a block that takes rows in turns gets several.
int cuDeviceGetAttribute(int* value, int attribute, int) {
  constexpr int Multiprocessors = 16, Major = 75, Minor = 76;
  static const char* multiprocessors = std::getenv("SIMULATED_GPU_MULTIPROCESSORS");
  if (attribute == Multiprocessors) return Return(value, multiprocessors == nullptr ? 2 : std::atoi(multiprocessors));
  return attribute == Major ? Return(value, 8) : attribute == Minor ? Return(value, 6) : InvalidValue;
}

int cuModuleLoadData(intptr_t* module, const void* image) {
  if (contexts.empty()) return InvalidContext;
  return std::memcmp(image, "\177ELF", 4) == 0 ? Return(module, contexts.back()) : InvalidImage;
}

int cuModuleGetFunction(Kernel** function, intptr_t module, const char* name) {
  if (contexts.empty() || contexts.back() != module) return InvalidContext;
  const char* suffix = std::strrchr(name, '_');
  auto found = kernels.find(std::string(name, suffix));
  if (found == kernels.end()) return NotFound;
  return Return(function, new Kernel{found->second.maxThreads, found->second.bind, name, std::atoi(suffix + 1)});
}

int cuLaunchKernel(Kernel* kernel, unsigned blocks, unsigned, unsigned, unsigned threads, unsigned, unsigned, unsigned, void*, void** given,
                   void**) {
  if (contexts.empty()) return InvalidContext;
  if (blocks == 0 || blocks > INT32_MAX || threads == 0 || threads > kernel->maxThreads || threads % Warp != 0) return InvalidValue;
  Arguments arguments{Success, kernel->name + " " + std::to_string(blocks)};
  std::function<void()> thread = kernel->bind(given, arguments);
  if (arguments.status != Success) return arguments.status;
  std::function<void()> work = [&] {
    static std::mutex mutex;
    std::lock_guard lock(mutex);
    body = thread;
    HALF_TYPES = kernel->halfTypes;
    gridDim.x = blocks;
    blockDim.x = threads;
    for (blockIdx.x = skippedBlocks; blockIdx.x < blocks; blockIdx.x++) RunBlock();
  };
  auto run = [](void* data) { (*static_cast<std::function<void()>*>(data))(); };
  simulatedLaunch(contexts.back() - 1, arguments.description.c_str(), run, &work);
  return Success;
}
}
