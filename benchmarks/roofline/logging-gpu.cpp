// The simulated GPUs of the tests, changed for roofline.py: they append each operator and kernel to the file ROOFLINE_LOG, and skip the
// arithmetic of large ones. Those results stay zero, in pages that are never touched, so a step of real size needs little time and memory.
// Only the checks of Skein's kernels compute everything, and they are not logged.
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/native/CPUFallback.h>
#include <ATen/ops/_flash_attention_forward.h>
#include <ATen/ops/empty.h>
#include <ATen/ops/empty_like.h>
#include <ATen/ops/scaled_dot_product_attention_native.h>
#include <c10/core/impl/alloc_cpu.h>
#include <torch/library.h>

#include <cstring>
#include <sstream>
#include <sys/mman.h>

namespace c10 {
constexpr size_t Page = 4096;

// The page before a block holds its size.
void* MapZeros(size_t bytes) {
  if (bytes == 0) return nullptr;
  void* start = mmap(nullptr, Page + bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
  TORCH_CHECK(start != MAP_FAILED, "cannot map ", bytes, " bytes");
  *static_cast<size_t*>(start) = Page + bytes;
  return static_cast<char*>(start) + Page;
}

void Unmap(void* block) {
  if (block == nullptr) return;
  void* start = static_cast<char*>(block) - Page;
  munmap(start, *static_cast<size_t*>(start));
}
}  // namespace c10

namespace at::native {
void RunAndLog(const c10::OperatorHandle& op, torch::jit::Stack* stack);
}

#define alloc_cpu MapZeros
#define free_cpu Unmap
#define cpu_fallback RunAndLog
#define memset(to, value, bytes) size_t(0)
#define simulatedLaunch LaunchUnlogged
#include "../../tests/simulated-gpu.cpp"
#undef simulatedLaunch
#undef memset
#undef cpu_fallback

namespace {
using Values = std::vector<c10::IValue>;

void Append(const std::string& line) {
  static FILE* log = std::fopen(std::getenv("ROOFLINE_LOG"), "a");
  std::fprintf(log, "%s\n", line.c_str());
  std::fflush(log);
}

bool IsLarge(const c10::IValue& value) {
  if (value.isTensor()) return value.toTensor().defined() && value.toTensor().numel() > 1 << 16;
  return value.isList() && std::any_of(value.toListRef().begin(), value.toListRef().end(), IsLarge);
}

void Write(std::ostream& json, const c10::IValue& value) {
  if (value.isTensor() && value.toTensor().defined()) {
    const Tensor& t = value.toTensor();
    json << "{\"type\":\"" << t.scalar_type() << "\",\"size\":" << t.element_size() << ",\"shape\":" << t.sizes() << ",\"strides\":"
         << t.strides() << ",\"id\":" << reinterpret_cast<uintptr_t>(t.unsafeGetTensorImpl()) << "}";
  } else if (value.isList()) {
    json << "[";
    int count = 0;
    for (const c10::IValue& item : value.toListRef()) Write(json << (count++ ? "," : ""), item);
    json << "]";
  } else {
    json << (!value.isBool() ? "null" : value.toBool() ? "true" : "false");
  }
}

void Log(const c10::FunctionSchema& schema, const Values& arguments, const Values& results) {
  std::ostringstream json;
  json << "{\"name\":\"" << schema.name().substr(6) << "\",\"arguments\":[";
  for (size_t i = 0; i < arguments.size(); i++) {
    const c10::Argument& argument = schema.arguments()[i];
    const char* use = argument.is_out() ? "out" : argument.alias_info() && argument.alias_info()->isWrite() ? "changed" : "read";
    Write(json << (i ? ",[\"" : "[\"") << argument.name() << "\",\"" << use << "\",", arguments[i]);
    json << "]";
  }

  json << "],\"results\":[";
  for (size_t i = 0; i < results.size(); i++) Write(json << (i ? "," : ""), schema.returns()[i].alias_info() ? c10::IValue() : results[i]);
  Append(json.str() + "]}");
}

// An operator's results without their values, or nothing if only running it tells their shapes.
std::optional<Values> Shapes(const c10::FunctionSchema& schema, const Values& a) {
  std::string name = schema.name().substr(6);
  Values results;
  for (size_t i = 0; i < a.size(); i++) {
    const c10::AliasInfo* alias = schema.arguments()[i].alias_info();
    if (alias != nullptr && alias->isWrite() && a[i].isTensor() && a[i].toTensor().numel() > 0) results.push_back(a[i]);
  }

  if (schema.returns().empty()) return Values();
  if (results.size() == schema.returns().size()) return results;
  if (name == "_foreach_norm") {
    c10::List<Tensor> norms;
    for (const Tensor& t : a[0].toTensorVector()) norms.push_back(at::empty({}, t.options().dtype(a[2].toOptional<ScalarType>())));
    return Values{norms};
  }

  if (!a[0].isTensor()) return std::nullopt;
  const Tensor& first = a[0].toTensor();
  std::vector<int64_t> shape = first.sizes().vec();
  if (name == "index_select") {
    shape[c10::maybe_wrap_dim(a[1].toInt(), first.dim())] = a[2].toTensor().numel();
    return Values{at::empty(shape, first.options())};
  }

  if (name == "roll" || name.find("softmax") != std::string::npos) return Values{at::empty(shape, first.options())};
  if ((name == "min" || name == "max") && a.size() == 1) return Values{at::empty({}, first.options())};
  if (name == "embedding_dense_backward") return Values{at::empty({a[2].toInt(), shape.back()}, first.options())};
  return std::nullopt;
}

Tensor& CopyAndLog(Tensor& to, const Tensor& from, bool nonBlocking) {
  static const auto op = c10::Dispatcher::singleton().findSchemaOrThrow("aten::copy_", "");
  if (depth > 0 || IsChecking()) return Copy(to, from, nonBlocking);
  Log(op.schema(), {to, from, nonBlocking}, {});
  return IsLarge(to) ? to : Copy(to, from, nonBlocking);
}

// The CPU build would compose the attention for which CUDA has one kernel.
Tensor Attend(const Tensor& q, const Tensor& k, const Tensor& v, const std::optional<Tensor>& mask, double dropout, bool isCausal,
              std::optional<double> scale, bool hasGroups) {
  if (!isCausal || q.element_size() != 2) return native::scaled_dot_product_attention(q, k, v, mask, dropout, isCausal, scale, hasGroups);
  auto results = at::_flash_attention_forward(q.transpose(1, 2), k.transpose(1, 2), v.transpose(1, 2), {}, {}, q.size(2), k.size(2),
                                              dropout, isCausal, false, scale);
  return std::get<0>(results).transpose(1, 2);
}

TORCH_LIBRARY_IMPL(aten, AutogradCUDA, library) { library.impl("scaled_dot_product_attention", Attend); }

TORCH_LIBRARY_IMPL(aten, CUDA, library) {
  library.impl("copy_", CopyAndLog);
  library.impl("scaled_dot_product_attention", Attend);
}
}  // namespace

void at::native::RunAndLog(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  const c10::FunctionSchema& schema = op.schema();
  if (depth > 1 || IsChecking()) return cpu_fallback(op, stack);
  Values arguments = torch::jit::last(*stack, schema.arguments().size()).vec();
  std::optional<Values> results;
  bool skips = std::any_of(arguments.begin(), arguments.end(), IsLarge);
  if (skips) results = Shapes(schema, arguments);
  if (results) {
    torch::jit::drop(*stack, arguments.size());
    stack->insert(stack->end(), results->begin(), results->end());
  } else {
    if (skips) std::fprintf(stderr, "roofline: Shapes lacks %s, so it runs slowly\n", schema.name().c_str());
    cpu_fallback(op, stack);
  }

  Log(schema, arguments, torch::jit::last(*stack, schema.returns().size()).vec());
}

extern "C" void simulatedLaunch(int device, const char* description, void (*work)(void*), void* data) {
  if (IsChecking()) LaunchUnlogged(device, description, work, data);
  else Append(c10::str("{\"kernel\":\"", description, "\"}"));
}
