// Gives the CPU build of LibTorch 2.10 four simulated CUDA devices. ./test gpu compiles it as libtorch_cuda.so.
//
// Operators run on the CPU, but as on a real GPU:
// - an operator refuses tensors from different devices;
// - reading device memory through a pointer crashes;
// - each device has its own random generator, whose unseeded numbers differ from run to run;
// - the backward pass runs on a separate thread for each device;
// - a recurrent layer has the habits of cuDNN's, which RunRecurrentLayer lists;
// - freed memory stays reserved until the allocator's cache is emptied;
// - CUDA_VISIBLE_DEVICES sets the number of devices, and SIMULATED_GPU_BYTES the memory of each.
// It counts memory, operator launches and the host's waits; see the C functions at the end. If SIMULATED_GPU_LOG names a file, each
// launch and wait is also appended to it. If SIMULATED_GPU_PEAKS names one, each new peak of a device's memory is.
// It says nothing about CUDA kernels, streams or speed.
#include <ATen/CPUGeneratorImpl.h>
#include <ATen/Context.h>
#include <ATen/EmptyTensor.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/detail/CUDAHooksInterface.h>
#include <ATen/native/CPUFallback.h>
#include <ATen/ops/cat.h>
#include <ATen/ops/from_blob.h>
#include <c10/core/CachingDeviceAllocator.h>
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
#include <utility>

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

enum Counter { Waits, Launches, BytesInUse, Allocations, PinnedUploads, PeakBytes, ReservedBytes, TotalBytes, RnnWarnings, Counters };
constexpr int MostDevices = 16;
std::atomic<long> counts[MostDevices][Counters];
std::atomic<long> fullAt[MostDevices];  // the number of the first allocation that fails; 0 for none
std::atomic<void (*)(int)> beforeAccess;
std::atomic<bool> keepsFreed;

// Above 0 inside an operator, whose copies to and from the CPU are the simulation's own.
thread_local int depth = 0;

// Skein checks each of its kernels once, on a thread of its own. That work belongs to no step, and its megabyte or two would
// outweigh the tests' models, so neither is counted.
bool IsChecking() {
  char thread[16] = "";
  pthread_getname_np(pthread_self(), thread, sizeof thread);
  return std::string_view(thread).find("Skein kernel") == 0;
}

void Count(Counter counter, int device, const std::string& what) {
  if (depth > 0 || IsChecking()) return;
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
  size_t bytes, counted;
  DeviceIndex device;

  static void Free(void* context) {
    std::unique_ptr<Block> block(static_cast<Block*>(context));
    counts[block->device][BytesInUse] -= block->counted;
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

struct DeviceMemory final : c10::DeviceAllocator {
  DataPtr allocate(size_t bytes) override {
    size_t counted = IsChecking() ? 0 : bytes;
    long number = ++counts[currentDevice][Allocations], full = fullAt[currentDevice];
    static const char* capacity = std::getenv("SIMULATED_GPU_BYTES");
    bool hasRoom = capacity == nullptr || counts[currentDevice][BytesInUse] + counted <= std::stoul(capacity);
    bool fits = hasRoom && (full == 0 || number < full);
    TORCH_CHECK_WITH(OutOfMemoryError, bytes == 0 || fits, "CUDA out of memory. Tried to allocate ", bytes, " bytes.",
                     capacity == nullptr ? "" : c10::str(" The GPU has a total capacity of ", capacity, " bytes."));
    long inUse = counts[currentDevice][BytesInUse] += counted;
    CountPeak(inUse);
    if (inUse > counts[currentDevice][ReservedBytes]) counts[currentDevice][ReservedBytes] = inUse;
    counts[currentDevice][TotalBytes] += counted;
    void* host = c10::alloc_cpu(bytes);
    void* address = host == nullptr ? nullptr : reinterpret_cast<void*>(reinterpret_cast<uintptr_t>(host) | DeviceBit);
    return {address, new Block{host, bytes, counted, currentDevice}, &Block::Free, Device(kCUDA, currentDevice)};
  }

  void copy_data(void* to, const void* from, size_t bytes) const override { std::memcpy(HostAddress(to), HostAddress(from), bytes); }
  bool initialized() override { return true; }
  void recordStream(const DataPtr&, Stream) override {}
  void resetAccumulatedStats(DeviceIndex device) override { counts[device][TotalBytes] = 0; }
  void resetPeakStats(DeviceIndex device) override { counts[device][PeakBytes] = counts[device][BytesInUse].load(); }

  void emptyCache(c10::MempoolId_t pool) override {
    TORCH_CHECK(pool.first == 0 && pool.second == 0, "there is no private pool");
    for (auto& device : counts) device[ReservedBytes] = device[BytesInUse].load();
  }

  c10::CachingDeviceAllocator::DeviceStats getDeviceStats(DeviceIndex device) override {
    TORCH_CHECK(device >= 0 && device < CountDevices(), "Invalid device argument ", device);
    c10::CachingDeviceAllocator::DeviceStats stats;
    stats.allocated_bytes[0] = {counts[device][BytesInUse], counts[device][PeakBytes], counts[device][TotalBytes]};
    stats.reserved_bytes[0].current = counts[device][ReservedBytes];
    return stats;
  }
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
  if (!to.is_same(from)) CopyFrom(from, to, nonBlocking);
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
  bool waits = op.hasTag(Tag::data_dependent_output) || op.hasTag(Tag::dynamic_output_shape) || name == "aten::_coalesce";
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

// CUDA knows without a kernel that a tensor equals itself, which LibTorch's attention layer asks in every call.
void RunEqual(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  if (!torch::jit::peek(*stack, 0, 2).toTensor().is_set_to(stack->back().toTensor())) return RunOnCpu(op, stack);
  torch::jit::drop(*stack, 2);
  stack->emplace_back(true);
}

// Converts each tensor of an argument or a result.
template <class Convert>
c10::IValue MapTensors(const c10::IValue& value, Convert convert) {
  if (value.isTensor()) return value.toTensor().defined() ? convert(value.toTensor()) : value.toTensor();
  if (!value.isTensorList()) return value;
  c10::List<Tensor> converted;
  for (const Tensor& tensor : value.toTensorVector()) converted.push_back(convert(tensor));
  return converted;
}

// A sparse tensor's indices and values are dense tensors on its device, which the operators that only assemble or inspect it never read.
void RunSparse(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  static const std::set<std::string> structural = {
      "empty", "empty_like", "clone", "copy_", "copy_sparse_to_sparse_", "zero_", "resize_as_sparse_", "sparse_resize_",
      "sparse_resize_and_clear_", "_sparse_coo_tensor_with_dims", "_sparse_coo_tensor_with_dims_and_tensors", "sparse_dim", "dense_dim",
      "_dimI", "_dimV", "_nnz", "is_coalesced", "_coalesced_", "_indices", "_values", "indices", "values"};
  const c10::FunctionSchema& schema = op.schema();
  if (structural.count(schema.name().substr(std::strlen("aten::"))) > 0) return op.callBoxedForDispatchKey(DispatchKey::SparseCPU, *stack);
  c10::OptionalDeviceGuard guard(CommonDevice(op, *stack));
  CountOperator(op, *stack);
  Access access(currentDevice);
  std::vector<c10::IValue> arguments = torch::jit::pop(*stack, schema.arguments().size()), copies;
  for (const c10::IValue& argument : arguments) copies.push_back(MapTensors(argument, [](const Tensor& tensor) { return tensor.cpu(); }));
  torch::jit::Stack results = copies;
  op.redispatchBoxed(DispatchKeySet(DispatchKey::SparseCPU), &results);
  for (size_t i = 0; i < arguments.size(); i++) {
    const c10::AliasInfo* alias = schema.arguments()[i].alias_info();
    if (alias == nullptr || !alias->isWrite()) continue;
    const Tensor &changed = arguments[i].toTensor(), &copy = copies[i].toTensor();
    (changed.is_sparse() ? changed.zero_() : changed.resize_(copy.sizes())).copy_(copy);
    return stack->push_back(changed);
  }

  for (const c10::IValue& result : results) stack->push_back(MapTensors(result, [](const Tensor& tensor) { return tensor.to(kCUDA); }));
}

TORCH_LIBRARY_IMPL(aten, SparseCUDA, library) {
  for (const c10::OperatorName& name : c10::Dispatcher::singleton().getAllOpNamesForDispatchKey(DispatchKey::SparseCPU)) {
    if (name.getNamespace() == "aten") library.impl(c10::toString(name).c_str(), torch::CppFunction::makeFromBoxedFunction<&RunSparse>());
  }
}

// One launch of a kernel that only CUDA has, and that the simulation composes of other operators.
struct Launch {
  c10::DeviceGuard guard;
  std::optional<Access> access;

  Launch(const char* name, const Tensor& first) : guard(first.device()) {
    Count(Launches, currentDevice, c10::str(name, " ", first.scalar_type()));
    access.emplace(currentDevice);
  }
};

using OptionalTensor = std::optional<Tensor>;
using Tensors3 = std::tuple<Tensor, Tensor, Tensor>;

bool IsGiven(const OptionalTensor& tensor) { return tensor && tensor->defined(); }
Tensor AddIfGiven(const Tensor& sum, const OptionalTensor& term) { return IsGiven(term) ? sum.add(*term) : sum; }
Tensor SigmoidSlope(const Tensor& output) { return output.sub(output.square()); }
Tensor TanhSlope(const Tensor& output) { return output.square().neg().add(1); }

// Returns the hidden state, the cell state, and the activated gates for the backward pass.
Tensors3 LstmCell(const Tensor& ofInput, const Tensor& ofHidden, const Tensor& cell, const OptionalTensor& inputBias,
                  const OptionalTensor& hiddenBias) {
  Launch launch("aten::_thnn_fused_lstm_cell", ofInput);
  std::vector<Tensor> sums = AddIfGiven(ofInput, inputBias).add(AddIfGiven(ofHidden, hiddenBias)).chunk(4, 1);
  Tensor in = sums[0].sigmoid(), forget = sums[1].sigmoid(), candidate = sums[2].tanh(), out = sums[3].sigmoid();
  Tensor next = forget.mul(cell).add(in.mul(candidate));
  return {out.mul(next.tanh()), next, cat({in, forget, candidate, out}, 1)};
}

// Returns the gradients of the gates' sums, of the previous cell state, and of a bias.
Tensors3 LstmCellBackward(const OptionalTensor& hiddenGradient, const OptionalTensor& nextGradient, const Tensor& cell, const Tensor& next,
                          const Tensor& workspace, bool hasBias) {
  Launch launch("aten::_thnn_fused_lstm_cell_backward_impl", cell);
  std::vector<Tensor> gates = workspace.chunk(4, 1);
  const Tensor &in = gates[0], &forget = gates[1], &candidate = gates[2], &out = gates[3];
  Tensor squashed = next.tanh(), ofHidden = AddIfGiven(next.new_zeros(next.sizes()), hiddenGradient);
  Tensor ofNext = AddIfGiven(ofHidden.mul(out).mul(TanhSlope(squashed)), nextGradient);
  Tensor ofSums = cat({ofNext.mul(candidate).mul(SigmoidSlope(in)), ofNext.mul(cell).mul(SigmoidSlope(forget)),
                       ofNext.mul(in).mul(TanhSlope(candidate)), ofHidden.mul(squashed).mul(SigmoidSlope(out))}, 1);
  return {ofSums, ofNext.mul(forget), hasBias ? ofSums.sum(0) : Tensor()};
}

// Returns the hidden state, and what the backward pass needs.
std::tuple<Tensor, Tensor> GruCell(const Tensor& ofInput, const Tensor& ofHidden, const Tensor& hidden, const OptionalTensor& inputBias,
                                   const OptionalTensor& hiddenBias) {
  Launch launch("aten::_thnn_fused_gru_cell", ofInput);
  std::vector<Tensor> x = AddIfGiven(ofInput, inputBias).chunk(3, 1), h = AddIfGiven(ofHidden, hiddenBias).chunk(3, 1);
  Tensor reset = x[0].add(h[0]).sigmoid(), update = x[1].add(h[1]).sigmoid(), candidate = x[2].add(reset.mul(h[2])).tanh();
  return {candidate.add(update.mul(hidden.sub(candidate))), cat({reset, update, candidate, hidden, h[2]}, 1)};
}

// Returns the gradients of GruCell's arguments.
std::tuple<Tensor, Tensor, Tensor, Tensor, Tensor> GruCellBackward(const Tensor& gradient, const Tensor& workspace, bool hasBias) {
  Launch launch("aten::_thnn_fused_gru_cell_backward", gradient);
  std::vector<Tensor> saved = workspace.chunk(5, 1);
  const Tensor &reset = saved[0], &update = saved[1], &candidate = saved[2], &hidden = saved[3], &recurrent = saved[4];
  Tensor ofCandidate = gradient.sub(gradient.mul(update)).mul(TanhSlope(candidate));
  Tensor ofReset = ofCandidate.mul(recurrent).mul(SigmoidSlope(reset));
  Tensor ofUpdate = gradient.mul(hidden.sub(candidate)).mul(SigmoidSlope(update));
  Tensor ofInput = cat({ofReset, ofUpdate, ofCandidate}, 1), ofHidden = cat({ofReset, ofUpdate, ofCandidate.mul(reset)}, 1);
  return {ofInput, ofHidden, gradient.mul(update), hasBias ? ofInput.sum(0) : Tensor(), hasBias ? ofHidden.sum(0) : Tensor()};
}

// Moves a recurrent layer's weights into one buffer. Its layout, the last weight first, stands for the one that only cuDNN knows.
Tensor FlattenWeights(TensorList weights, int64_t, int64_t, int64_t, int64_t, int64_t, int64_t, bool, bool) {
  Launch launch("aten::_cudnn_rnn_flatten_weight", weights[0]);
  int64_t end = 0;
  for (const Tensor& weight : weights) end += weight.numel();
  Tensor buffer = weights[0].new_empty({end});
  for (const Tensor& weight : weights) weight.set_(buffer.narrow(0, end -= weight.numel(), weight.numel()).view_as(weight).copy_(weight));
  return buffer;
}

// Module::to does not flatten without a real cuDNN, so parameters that each have their own memory pass as flat.
bool AreFlat(const std::vector<Tensor>& weights) {
  bool areOwn = true, areInOrder = true;
  int64_t end = weights[0].storage().nbytes() / weights[0].element_size();
  for (const Tensor& weight : weights) {
    areOwn &= weight.is_leaf() && weight.storage().nbytes() == weight.nbytes();
    areInOrder &= weight.is_alias_of(weights[0]) && weight.storage_offset() == (end -= weight.numel());
  }

  return areOwn || (areInOrder && end == 0);
}

// As with cuDNN in LibTorch 2.10 to 2.12:
// - any autocast computes in float16;
// - dropout makes the host wait for a new state whenever the generator has been seeded;
// - weights that are not flat get a warning in every call;
// - there is no backward pass in eval mode.
// The forward pass counts as one launch, but the backward pass as the cells of all time steps.
void RunRecurrentLayer(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  const c10::FunctionSchema& schema = op.schema();
  size_t first = stack->size() - schema.arguments().size();
  auto argument = [&](const char* name) { return (*stack)[first + *schema.argumentIndexWithName(name)]; };
  Tensor input = (*stack)[first].toTensor();
  auto runCells = [&] { op.callBoxedForDispatchKey(DispatchKey::CompositeImplicitAutograd, *stack); };
  if (!globalContext().userEnabledCuDNN() || input.scalar_type() == kBFloat16) return runCells();

  int device = input.get_device();
  bool trains = argument("train").toBool();
  static uint64_t seeds[MostDevices];
  uint64_t seed = GeneratorOf(device).current_seed();
  if (trains && argument("dropout").toDouble() > 0 && std::exchange(seeds[device], seed) != seed) Count(Waits, device, "dropout state");

  bool casts = !c10::impl::tls_is_dispatch_key_excluded(DispatchKey::AutocastCUDA);
  c10::impl::ExcludeDispatchKeyGuard noAutocast(DispatchKey::AutocastCUDA);
  if (!casts && !AreFlat(argument("params").toTensorVector())) counts[device][RnnWarnings]++;
  auto cast = [&](const Tensor& tensor) { return casts && tensor.scalar_type() == kFloat ? tensor.to(kHalf) : tensor; };
  for (size_t i = first; i < stack->size(); i++) (*stack)[i] = MapTensors((*stack)[i], cast);

  Launch launch(schema.name().c_str(), (*stack)[first].toTensor());
  runCells();
  for (const c10::IValue& result : torch::jit::last(*stack, schema.returns().size())) {
    if (trains || !result.toTensor().requires_grad()) continue;
    result.toTensor().register_hook([](const Tensor&) { TORCH_CHECK(false, "cudnn RNN backward can only be called in training mode"); });
  }
}

void RegisterRecurrentLayers(torch::Library& library) {
  for (std::string cell : {"lstm", "gru", "rnn_tanh", "rnn_relu"}) {
    for (const char* overload : {".input", ".data"}) {
      library.impl((cell + overload).c_str(), torch::CppFunction::makeFromBoxedFunction<&RunRecurrentLayer>());
    }
  }
}

TORCH_LIBRARY_IMPL(aten, AutogradCUDA, library) { RegisterRecurrentLayers(library); }

TORCH_LIBRARY_IMPL(aten, CUDA, library) {
  RegisterRecurrentLayers(library);
  library.impl("_thnn_fused_lstm_cell", LstmCell);
  library.impl("_thnn_fused_lstm_cell_backward_impl", LstmCellBackward);
  library.impl("_thnn_fused_gru_cell", GruCell);
  library.impl("_thnn_fused_gru_cell_backward", GruCellBackward);
  library.impl("_cudnn_rnn_flatten_weight", FlattenWeights);
  for (const char* name : {"_softmax", "_log_softmax"}) library.impl(name, torch::CppFunction::makeFromBoxedFunction<&RunSoftmax>());
  for (const char* name : {"_softmax_backward_data", "_log_softmax_backward_data"}) {
    library.impl(name, torch::CppFunction::makeFromBoxedFunction<&RunSoftmaxBackward>());
  }

  library.impl("equal", torch::CppFunction::makeFromBoxedFunction<&RunEqual>());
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
  bool hasCuDNN() const override { return true; }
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

// Runs the work of a kernel like an operator: in the order of the device's stream, and as one launch.
void simulatedLaunch(int device, const char* description, void (*work)(void*), void* data) {
  Count(Launches, device, description);
  Access access(device);
  work(data);
}

// For a simulated CUDA runtime: the host memory behind a device address, a hook that runs before every operator and copy, and a way to
// count the runtime's own waits.
void* simulatedHostAddress(const void* address) { return HostAddress(address); }
void simulatedBeforeAccess(void (*hook)(int device)) { beforeAccess = hook; }
void simulatedSetDevice(int device) { currentDevice = device; }
void simulatedCountWait(int device) { Count(Waits, device, "runtime"); }
}
