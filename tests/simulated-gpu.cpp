// Gives the CPU build of LibTorch 2.10 four simulated CUDA devices. ./test gpu compiles it as libtorch_cuda.so.
//
// Operators run on the CPU, but as on a real GPU:
// - an operator refuses tensors from different devices;
// - reading device memory through a pointer crashes;
// - each device has its own random generator, whose unseeded numbers differ from run to run;
// - the backward pass runs on a separate thread for each device;
// - CUDA_VISIBLE_DEVICES sets the number of devices, and SIMULATED_GPU_BYTES the memory of each.
// It counts memory, operator launches and the host's waits; see the C functions at the end. If SIMULATED_GPU_LOG names a file, each
// launch and wait is also appended to it. If SIMULATED_GPU_PEAKS names one, each new peak of a device's memory is.
// It says nothing about CUDA kernels, streams or speed.
#include <ATen/CPUGeneratorImpl.h>
#include <ATen/EmptyTensor.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/detail/CUDAHooksInterface.h>
#include <ATen/native/CPUFallback.h>
#include <ATen/ops/from_blob.h>
#include <c10/core/DeviceGuard.h>
#include <c10/core/impl/alloc_cpu.h>
#include <torch/library.h>

#include <algorithm>
#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <mutex>
#include <pthread.h>
#include <set>
#include <string_view>

namespace {
using namespace at;

thread_local DeviceIndex currentDevice = 0;
thread_local void* currentStream = nullptr;

DeviceIndex CountDevices() {
  const char* variable = std::getenv("CUDA_VISIBLE_DEVICES");
  if (variable == nullptr) return 4;
  std::string_view visible = variable;
  return visible.empty() || visible[0] == '-' ? 0 : 1 + std::count(visible.begin(), visible.end(), ',');
}

void SetDevice(Device device) {
  TORCH_CHECK(device.index() < CountDevices(), "CUDA error: invalid device ordinal ", device);
  if (device.has_index()) currentDevice = device.index();
}

// A device address is a host address with a bit set that makes the processor refuse it.
constexpr uintptr_t DeviceBit = uintptr_t{1} << 62;

void* HostAddress(const void* address) { return reinterpret_cast<void*>(reinterpret_cast<uintptr_t>(address) & ~DeviceBit); }

enum Counter { Waits, Launches, BytesInUse, Allocations, PinnedUploads, PeakBytes, Counters };
constexpr int MostDevices = 16;
std::atomic<long> counts[MostDevices][Counters];
std::atomic<long> fullAt[MostDevices];  // the number of the first allocation that fails; 0 for none
std::atomic<void (*)(int)> beforeAccess;
std::atomic<bool> keepsFreed;

// Above 0 inside an operator, whose copies to and from the CPU are the simulation's own.
thread_local int depth = 0;

void Count(Counter counter, int device, const std::string& what) {
  if (depth > 0) return;
  counts[device][counter]++;
  static const char* path = std::getenv("SIMULATED_GPU_LOG");
  static FILE* log = path == nullptr ? nullptr : std::fopen(path, "a");
  if (log == nullptr) return;
  std::fprintf(log, "%d %s %s\n", device, counter == Waits ? "wait" : counter == Launches ? "launch" : "upload", what.c_str());
  std::fflush(log);
}

// The time during which an operator or a copy uses device memory.
struct Access {
  explicit Access(int device) {
    if (auto hook = beforeAccess.load(); hook != nullptr && depth == 0) hook(device);
    depth++;
  }

  ~Access() { depth--; }
};

struct Block {
  void* host;
  size_t bytes;
  DeviceIndex device;

  static void Free(void* context) {
    std::unique_ptr<Block> block(static_cast<Block*>(context));
    counts[block->device][BytesInUse] -= block->bytes;
    // TorchSharp waits for the finalizers when a device is full. They must not wait for another rank's stream, which waits for that rank,
    // so their blocks are left as they are.
    char thread[16] = "";
    if (beforeAccess.load() != nullptr) pthread_getname_np(pthread_self(), thread, sizeof thread);
    if (std::string_view(thread) == ".NET Finalizer") return;
    Access access(block->device);  // a free is ordered on the compute stream
    if (block->host != nullptr) std::memset(block->host, 0xFF, block->bytes);  // NaN, for whoever still reads it
    if (!keepsFreed) c10::free_cpu(block->host);
  }
};

void CountPeak(long bytes) {
  if (bytes <= counts[currentDevice][PeakBytes]) return;
  counts[currentDevice][PeakBytes] = bytes;
  static const char* path = std::getenv("SIMULATED_GPU_PEAKS");
  static FILE* log = path == nullptr ? nullptr : std::fopen(path, "a");
  if (log == nullptr) return;
  std::fprintf(log, "%d %ld\n", currentDevice, bytes);
  std::fflush(log);
}

struct DeviceMemory final : c10::Allocator {
  DataPtr allocate(size_t bytes) override {
    long number = ++counts[currentDevice][Allocations], full = fullAt[currentDevice];
    static const char* capacity = std::getenv("SIMULATED_GPU_BYTES");
    bool fits = (full == 0 || number < full) && (capacity == nullptr || counts[currentDevice][BytesInUse] + bytes <= std::stoul(capacity));
    TORCH_CHECK_WITH(OutOfMemoryError, bytes == 0 || fits, "CUDA out of memory. Tried to allocate ", bytes, " bytes.",
                     capacity == nullptr ? "" : c10::str(" The GPU has a total capacity of ", capacity, " bytes."));
    CountPeak(counts[currentDevice][BytesInUse] += bytes);
    void* host = c10::alloc_cpu(bytes);
    void* address = host == nullptr ? nullptr : reinterpret_cast<void*>(reinterpret_cast<uintptr_t>(host) | DeviceBit);
    return {address, new Block{host, bytes, currentDevice}, &Block::Free, Device(kCUDA, currentDevice)};
  }

  void copy_data(void* to, const void* from, size_t bytes) const override { std::memcpy(HostAddress(to), HostAddress(from), bytes); }
} memory;
REGISTER_ALLOCATOR(kCUDA, &memory)

struct PinnedMemory final : c10::Allocator {
  static inline std::mutex mutex;
  static inline auto& blocks = *new std::set<const void*>;

  static bool Has(const void* address) {
    std::lock_guard lock(mutex);
    return blocks.count(address) > 0;
  }

  static void Free(void* address) {
    std::lock_guard lock(mutex);
    blocks.erase(address);
    c10::free_cpu(address);
  }

  DataPtr allocate(size_t bytes) override {
    std::lock_guard lock(mutex);
    void* address = c10::alloc_cpu(bytes);
    if (address != nullptr) blocks.insert(address);
    return {address, address, &Free, kCPU};
  }

  void copy_data(void* to, const void* from, size_t bytes) const override { std::memcpy(to, from, bytes); }
} pinned;

void Synchronize(DeviceIndex index) {
  int device = index < 0 ? currentDevice : index;
  Count(Waits, device, "synchronize");
  Access access(device);
}

// Every operator is complete when it returns, so streams and events have nothing to do.
struct DeviceSwitch final : c10::impl::DeviceGuardImplInterface {
  DeviceType type() const override { return kCUDA; }
  DeviceIndex deviceCount() const noexcept override { return CountDevices(); }
  Device getDevice() const override { return {kCUDA, currentDevice}; }
  void setDevice(Device device) const override { SetDevice(device); }
  void uncheckedSetDevice(Device device) const noexcept override { currentDevice = device.index(); }

  Device exchangeDevice(Device device) const override {
    Device before = getDevice();
    SetDevice(device);
    return before;
  }

  Stream getStream(Device device) const override { return Stream(Stream::DEFAULT, device); }
  Stream getDefaultStream(Device device) const override { return getStream(device); }
  Stream exchangeStream(Stream stream) const override { return stream; }
  void record(void**, const Stream&, DeviceIndex, c10::EventFlag) const override {}
  void block(void*, const Stream&) const override {}
  bool queryEvent(void*) const override { return true; }
  bool queryStream(const Stream&) const override { return true; }
  void synchronizeStream(const Stream& stream) const override { Synchronize(stream.device_index()); }
  void synchronizeDevice(DeviceIndex index) const override { Synchronize(index); }
};
C10_REGISTER_GUARD_IMPL(CUDA, DeviceSwitch)

const Generator& GeneratorOf(DeviceIndex index) {
  static const std::vector<Generator> generators = [] {
    std::vector<Generator> all;
    for (int i = 0; i < CountDevices(); i++) all.push_back(at::detail::createCPUGenerator(c10::detail::getNonDeterministicRandom()));
    return all;
  }();
  return generators.at(index < 0 ? currentDevice : index);
}

Tensor HostView(const Tensor& tensor) {
  if (tensor.is_cpu()) return tensor;
  Tensor view = from_blob(HostAddress(tensor.const_data_ptr()), tensor.sizes(), tensor.strides(), TensorOptions().dtype(tensor.dtype()));
  view._set_conj(tensor.is_conj());
  view._set_neg(tensor.is_neg());
  return view;
}

// The host waits for a copy from or to its memory, unless that memory is pinned and the copy is non-blocking.
Tensor CopyFrom(const Tensor& from, const Tensor& to, bool nonBlocking) {
  if (to.numel() == 0) return to;
  int device = (to.is_cpu() ? from : to).get_device();
  if (device < 0) return to.copy_(from);
  bool isAsynchronous = nonBlocking && PinnedMemory::Has((to.is_cpu() ? to : from).storage().data());
  if (to.is_cpu() == from.is_cpu()) Count(Launches, device, "aten::copy_");
  else if (!isAsynchronous) Count(Waits, device, c10::str(to.is_cpu() ? "download " : "upload ", to.sizes()));
  else if (from.is_cpu()) Count(PinnedUploads, device, c10::str(to.sizes()));
  Access access(device);
  HostView(to).copy_(HostView(from));
  return to;
}

Tensor& Copy(Tensor& to, const Tensor& from, bool nonBlocking) {
  CopyFrom(from, to, nonBlocking);
  return to;
}

Tensor CopyAndResize(const Tensor& from, const Tensor& to) {
  if (to.sizes() != from.sizes()) to.resize_(from.sizes());
  return CopyFrom(from, to, false);
}

Tensor Empty(IntArrayRef size, std::optional<ScalarType> type, std::optional<Layout>, std::optional<Device> device, std::optional<bool>,
             std::optional<MemoryFormat> format) {
  c10::DeviceGuard guard(device.value_or(kCUDA));
  return at::detail::empty_generic(size, &memory, DispatchKeySet(DispatchKey::CUDA), c10::dtype_or_default(type), format);
}

Tensor EmptyStrided(IntArrayRef size, IntArrayRef stride, std::optional<ScalarType> type, std::optional<Layout>,
                    std::optional<Device> device, std::optional<bool>) {
  c10::DeviceGuard guard(device.value_or(kCUDA));
  return at::detail::empty_strided_generic(size, stride, &memory, DispatchKeySet(DispatchKey::CUDA), c10::dtype_or_default(type));
}

// Returns the device of an operator's tensors. As in CUDA, a CPU tensor without dimensions may be combined with any device.
std::optional<Device> CommonDevice(const c10::OperatorHandle& op, const torch::jit::Stack& stack) {
  std::optional<Device> device;
  auto include = [&](const Tensor& tensor) {
    if (!tensor.defined() || (tensor.is_cpu() && tensor.dim() == 0)) return;
    TORCH_CHECK(!device || *device == tensor.device(), "Expected all tensors to be on the same device, but found at least two devices, ",
                *device, " and ", tensor.device(), " in ", op.schema().name());
    device = tensor.device();
  };
  for (const c10::IValue& argument : torch::jit::last(stack, op.schema().arguments().size())) {
    if (argument.isTensor()) include(argument.toTensor());
    if (!argument.isTensorList()) continue;
    for (const Tensor& tensor : argument.toTensorVector()) include(tensor);
  }

  return device;
}

// The CPU's kernels draw from the CPU generator, so it holds the device's state while they run.
void RunWithDeviceGenerator(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  static std::recursive_mutex borrowing;
  std::lock_guard lock(borrowing);
  Generator host = at::detail::getDefaultCPUGenerator(), own = GeneratorOf(currentDevice);
  Tensor before = host.get_state();
  host.set_state(own.get_state());
  native::cpu_fallback(op, stack);
  own.set_state(host.get_state());
  host.set_state(before);
}

// The host waits for an operator that returns a number, or whose result has a size that depends on the data.
void CountOperator(const c10::OperatorHandle& op, const torch::jit::Stack& stack) {
  const std::string& name = op.schema().name();
  auto arguments = torch::jit::last(stack, op.schema().arguments().size());
  bool waits = op.hasTag(Tag::data_dependent_output) || op.hasTag(Tag::dynamic_output_shape);
  if (name == "aten::index" || name == "aten::_index_put_impl_") {
    waits = false;
    for (const c10::IValue& index : arguments[1].toListRef()) waits |= index.isTensor() && index.toTensor().dtype() == kBool;
  }

  bool hasType = !arguments.empty() && arguments[0].isTensor() && arguments[0].toTensor().defined();
  Count(waits ? Waits : Launches, currentDevice, hasType ? c10::str(name, " ", arguments[0].toTensor().scalar_type()) : name);
}

void RunOnCpu(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  static const std::set<std::string> touchNoData = {"aten::as_strided",   "aten::view",            "aten::_reshape_alias",
                                                    "aten::unfold",       "aten::view_as_real",    "aten::view_as_complex",
                                                    "aten::set_",         "aten::is_set_to",       "aten::resize_"};
  c10::OptionalDeviceGuard guard(CommonDevice(op, *stack));
  if (touchNoData.count(op.schema().name()) > 0) return op.callBoxedForDispatchKey(DispatchKey::CPU, *stack);
  CountOperator(op, *stack);
  Access access(currentDevice);
  if (op.hasTag(Tag::nondeterministic_seeded)) RunWithDeviceGenerator(op, stack);
  else native::cpu_fallback(op, stack);
}

// Only CUDA has a softmax from float16 to float32. The arguments are the input, the dimension and half_to_float.
void RunSoftmax(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  if (stack->back().toBool()) {
    c10::IValue& input = torch::jit::peek(*stack, 0, 3);
    input = input.toTensor().to(kFloat);
    stack->back() = false;
  }

  RunOnCpu(op, stack);
}

// The arguments are the output's gradient, the output, the dimension and the input's type.
void RunSoftmaxBackward(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  ScalarType inputType = stack->back().toScalarType();
  stack->back() = torch::jit::peek(*stack, 0, 4).toTensor().scalar_type();
  RunOnCpu(op, stack);
  stack->back() = stack->back().toTensor().to(inputType);
}

TORCH_LIBRARY_IMPL(aten, CUDA, library) {
  for (const char* name : {"_softmax", "_log_softmax"}) library.impl(name, torch::CppFunction::makeFromBoxedFunction<&RunSoftmax>());
  for (const char* name : {"_softmax_backward_data", "_log_softmax_backward_data"}) {
    library.impl(name, torch::CppFunction::makeFromBoxedFunction<&RunSoftmaxBackward>());
  }

  library.impl("empty.memory_format", Empty);
  library.impl("empty_strided", EmptyStrided);
  library.impl("copy_", Copy);
  library.impl("_copy_from", CopyFrom);
  library.impl("_copy_from_and_resize", CopyAndResize);
  // CUDA has one kernel for each of these, whereas the CPU build would run an operator for each tensor.
  for (const char* name : {"_foreach_norm.Scalar", "_foreach_mul_.Scalar", "_foreach_mul_.Tensor", "_foreach_add_.Scalar",
                           "_foreach_add_.List", "_foreach_copy_", "_foreach_zero_", "_foreach_clamp_min_.Scalar",
                           "_foreach_clamp_max_.Scalar"}) {
    library.impl(name, torch::CppFunction::makeFromBoxedFunction<&RunOnCpu>());
  }
}

TORCH_LIBRARY_IMPL(_, CUDA, library) { library.fallback(torch::CppFunction::makeFromBoxedFunction<&RunOnCpu>()); }
}  // namespace

// LibTorch looks this class up by its name.
namespace at {
struct CUDAHooks final : CUDAHooksInterface {
  explicit CUDAHooks(CUDAHooksArgs) {}
  void init() const override {}
  bool isBuilt() const override { return true; }
  bool hasCUDA() const override { return CountDevices() > 0; }
  bool isAvailable() const override { return hasCUDA(); }
  bool hasPrimaryContext(DeviceIndex) const override { return true; }
  int getNumGPUs() const override { return CountDevices(); }
  DeviceIndex deviceCount() const override { return CountDevices(); }
  DeviceIndex current_device() const override { return currentDevice; }
  DeviceIndex getCurrentDevice() const override { return currentDevice; }
  void deviceSynchronize(DeviceIndex index) const override { Synchronize(index); }
  Allocator* getPinnedMemoryAllocator() const override { return &pinned; }
  bool isPinnedPtr(const void* address) const override { return PinnedMemory::Has(address); }
  const Generator& getDefaultGenerator(DeviceIndex index) const override { return GeneratorOf(index); }
};
REGISTER_CUDA_HOOKS(CUDAHooks);
}  // namespace at

extern "C" {
// Returns one of a device's counters, by its position in Counter.
long simulatedCount(int device, int counter) { return counts[device][counter]; }

// Measures a device's peak memory from now on.
void simulatedResetPeak(int device) { counts[device][PeakBytes] = counts[device][BytesInUse].load(); }

// Makes a device run out of memory after that many more allocations. A negative number lifts the limit.
void simulatedFillAfter(int device, long allocations) {
  fullAt[device] = allocations < 0 ? 0 : counts[device][Allocations] + allocations + 1;
}

// LibTorch's current stream. Operators ignore it, but a test can enqueue its own work there.
int torch_set_current_cuda_stream(void* stream, int) { return currentStream = stream, 0; }
int aoti_torch_get_current_cuda_stream(int, void** stream) { return *stream = currentStream, 0; }

// Keeps freed memory from being reused, so that a test of a missing wait cannot corrupt the heap.
void simulatedKeepFreed(bool keeps) { keepsFreed = keeps; }

// For a simulated CUDA runtime: the host memory behind a device address, a hook that runs before every operator and copy, and a way to
// count the runtime's own waits.
void* simulatedHostAddress(const void* address) { return HostAddress(address); }
void simulatedBeforeAccess(void (*hook)(int device)) { beforeAccess = hook; }
void simulatedSetDevice(int device) { currentDevice = device; }
void simulatedCountWait(int device) { Count(Waits, device, "runtime"); }
}
