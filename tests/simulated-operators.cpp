// The operators that only LibTorch's CUDA build has, for the devices of simulated-gpu.cpp. ./test gpu compiles both files as one library.
// Each checks what the real operator requires, allocates only its results on the device, and counts as one launch.
#include <ATen/TensorOperators.h>
#include <ATen/core/Tensor.h>
#include <ATen/ops/empty.h>
#include <ATen/ops/ones.h>
#include <torch/library.h>

#include <cmath>
#include <functional>
#include <vector>

extern "C" {
void* simulatedHostAddress(const void* address);
void simulatedLaunch(int device, const char* description, void (*work)(void*), void* data);
}

namespace {
using namespace at;

void Launch(const Tensor& onDevice, const std::string& description, std::function<void()> work) {
  auto run = [](void* data) { (*static_cast<std::function<void()>*>(data))(); };
  simulatedLaunch(onDevice.get_device(), description.c_str(), run, &work);
}

bool IsHalf(const Tensor& tensor) { return tensor.is_cuda() && (tensor.dtype() == kBFloat16 || tensor.dtype() == kHalf); }

Tensor MultiplyInto(const Tensor& left, const Tensor& right, ScalarType type) {
  TORCH_CHECK(IsHalf(left) && right.dtype() == left.dtype() && right.device() == left.device() && type == kFloat, "unsupported types");
  Tensor result = at::empty({left.size(0), right.size(1)}, left.options().dtype(type));
  Launch(left, c10::str("mm_into_float ", left.size(0), " ", left.size(1), " ", right.size(1)),
         [&] { result.copy_(left.cpu().to(type).mm(right.cpu().to(type))); });
  return result;
}

// A call of causal flash attention, in either direction. The tensors are [n, t, heads, d], or [tokens, heads, d] with cumulative lengths.
struct Attention {
  Tensor queries, keys, values;
  int64_t earlier;
  std::vector<int64_t> bounds;

  Attention(const c10::FunctionSchema& schema, c10::ArrayRef<c10::IValue> arguments) {
    auto get = [&](const char* name) { return arguments[schema.argumentIndexWithName(name).value()]; };
    queries = get("query").toTensor(), keys = get("key").toTensor(), values = get("value").toTensor();
    earlier = get("window_size_left").isNone() ? -1 : get("window_size_left").toInt();
    TORCH_CHECK(get("is_causal").toBool() && get("dropout_p").toDouble() == 0 && get("scale").isNone(), "this is not simulated");
    Tensor cumulative = get("cum_seq_q").isNone() ? Tensor() : get("cum_seq_q").toTensor();
    for (const Tensor& tensor : {queries, keys, values}) {
      TORCH_CHECK(IsHalf(tensor) && tensor.dtype() == queries.dtype(), "FlashAttention only support fp16 and bf16 data type");
      TORCH_CHECK(tensor.stride(-1) == 1 && tensor.dim() == (cumulative.defined() ? 3 : 4), "wrong layout for FlashAttention");
    }

    TORCH_CHECK(queries.size(-1) % 8 == 0 && queries.size(-1) <= 256 && queries.size(-2) % keys.size(-2) == 0, "unsupported heads");
    if (cumulative.defined()) {
      TORCH_CHECK(cumulative.dtype() == kInt && cumulative.device() == queries.device(), "cu_seqlens_q must be int32 on the device");
      auto* first = static_cast<int*>(simulatedHostAddress(cumulative.const_data_ptr()));
      bounds.assign(first, first + cumulative.numel());
      TORCH_CHECK(bounds.front() == 0 && bounds.back() == queries.size(0), "the cumulative lengths do not cover the tokens");
    } else {
      for (int64_t row = 0; row <= queries.size(0); row++) bounds.push_back(row * queries.size(1));
    }

    for (size_t i = 1; i < bounds.size(); i++) TORCH_CHECK(bounds[i] - bounds[i - 1] <= get("max_q").toInt(), "max_q is too small");
  }

  // The name, the pairs of a query and a key that it sees, the elements of the queries and of the keys, and the width of a head.
  std::string Describe(const char* name) const {
    int64_t pairs = 0;
    for (size_t i = 1; i < bounds.size(); i++) {
      int64_t length = bounds[i] - bounds[i - 1], seen = earlier < 0 ? length : std::min(length, earlier + 1);
      pairs += seen * (seen + 1) / 2 + (length - seen) * seen;
    }

    return c10::str(name, " ", pairs * queries.size(-2), " ", queries.numel(), " ", keys.numel(), " ", queries.size(-1));
  }

  // [heads, tokens, d] in float32, with a copy of a key head for each of its query heads.
  Tensor Read(const Tensor& tensor) const {
    return tensor.cpu().to(kFloat).flatten(0, -3).repeat_interleave(queries.size(-2) / tensor.size(-2), 1).transpose(0, 1);
  }

  static void Write(const Tensor& target, const Tensor& heads) {
    target.copy_(heads.unflatten(0, {target.size(-2), -1}).sum(1).transpose(0, 1).reshape(target.sizes()));
  }

  // Calls a function with each sequence's attention weights, and with a function that cuts the sequence out of a tensor.
  template <class Use> void ForEachSequence(const Tensor& q, const Tensor& k, Use use) const {
    for (size_t i = 1; i < bounds.size(); i++) {
      int64_t length = bounds[i] - bounds[i - 1];
      auto cut = [&](const Tensor& heads) { return heads.narrow(1, bounds[i - 1], length); };
      Tensor visible = at::ones({length, length}, kBool).tril().triu(earlier < 0 ? -length : -earlier);
      use((cut(q).bmm(cut(k).mT()) * Scale()).masked_fill(visible.logical_not(), -INFINITY).softmax(-1), cut);
    }
  }

  double Scale() const { return 1 / std::sqrt(queries.size(-1)); }
};

Tensor Allocate(const Tensor& like) { return at::empty(like.sizes(), like.options()); }

void Attend(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  Attention call(op.schema(), torch::jit::pop(*stack, op.schema().arguments().size()));
  Tensor output = Allocate(call.queries);
  Launch(output, call.Describe("flash_forward"), [&] {
    Tensor v = call.Read(call.values), mixed = v.clone();
    call.ForEachSequence(call.Read(call.queries), call.Read(call.keys),
                         [&](const Tensor& p, auto cut) { cut(mixed).copy_(p.bmm(cut(v))); });
    Attention::Write(output, mixed);
  });
  auto allocate = [&](int64_t count) { return at::empty({count}, output.options().dtype(kFloat)); };
  torch::jit::push(*stack, output, allocate(output.numel() / output.size(-1)), allocate(0), allocate(0), allocate(0));
}

void AttendBackward(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  std::vector<c10::IValue> arguments = torch::jit::pop(*stack, op.schema().arguments().size());
  Attention call(op.schema(), arguments);
  Tensor ofQueries = Allocate(call.queries), ofKeys = Allocate(call.keys), ofValues = Allocate(call.values);
  Launch(ofQueries, call.Describe("flash_backward"), [&] {
    Tensor q = call.Read(call.queries), k = call.Read(call.keys), v = call.Read(call.values), dy = call.Read(arguments[0].toTensor());
    Tensor dq = q.clone(), dk = k.clone(), dv = v.clone();
    call.ForEachSequence(q, k, [&](const Tensor& p, auto cut) {
      Tensor dp = cut(dy).bmm(cut(v).mT());
      Tensor ds = p * (dp - (dp * p).sum(-1, true)) * call.Scale();
      cut(dq).copy_(ds.bmm(cut(k)));
      cut(dk).copy_(ds.mT().bmm(cut(q)));
      cut(dv).copy_(p.mT().bmm(cut(dy)));
    });
    Attention::Write(ofQueries, dq), Attention::Write(ofKeys, dk), Attention::Write(ofValues, dv);
  });
  torch::jit::push(*stack, ofQueries, ofKeys, ofValues);
}

TORCH_LIBRARY_IMPL(aten, CUDA, library) {
  library.impl("mm.dtype", MultiplyInto);
  library.impl("_flash_attention_forward", torch::CppFunction::makeFromBoxedFunction<&Attend>());
  library.impl("_flash_attention_backward", torch::CppFunction::makeFromBoxedFunction<&AttendBackward>());
}
}  // namespace
