// The streams and events of the CUDA runtime, for the devices of simulated-gpu.cpp. ./test gpu compiles it as libcudart.so.12.
//
// Each stream runs its work on a thread of its own, and only events order streams. LibTorch's operators belong to the default stream:
// each runs on its caller's thread once that stream is empty. Since they cannot be late, simulatedFollowsOperators tells whether
// another stream would have waited for them.
#include <cuda_runtime_api.h>

#include <atomic>
#include <condition_variable>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <functional>
#include <mutex>
#include <thread>

extern "C" {
void simulatedBeforeAccess(void (*hook)(int device));
void simulatedCountWait(int device);
void simulatedSetDevice(int device);
void simulatedKeepFreed(bool keeps);
long simulatedCount(int device, int counter);
}

struct CUstream_st {
  const int device;
  std::atomic<long> enqueued = 0, finished = 0;
  long awaitedOperators = -1;

  explicit CUstream_st(int device) : device(device) {}

  void Enqueue(std::function<void()> work) {
    std::lock_guard lock(mutex);
    if (enqueued++ == 0) std::thread([this] { Run(); }).detach();
    queue.push_back(std::move(work));
    changed.notify_all();
  }

  void WaitUntil(long position) {
    std::unique_lock lock(mutex);
    changed.wait(lock, [&] { return finished >= position; });
  }

 private:
  std::mutex mutex;
  std::condition_variable changed;
  std::deque<std::function<void()>> queue;

  void Run() {
    for (std::unique_lock lock(mutex);; finished++, changed.notify_all()) {
      changed.wait(lock, [&] { return !queue.empty(); });
      auto work = std::move(queue.front());
      queue.pop_front();
      lock.unlock();
      work();
      lock.lock();
    }
  }
};

struct CUevent_st {
  CUstream_st* stream;
  long position = 0, operators = 0;
};

namespace {
constexpr int MostDevices = 16, BytesInUse = 2;
enum Wait { None, OfOtherStreams, OfDefaultStream, OfHost };

std::atomic<int> ignored = None;
std::atomic<long> liveEvents;
std::atomic<bool> blocksQuery, hasAsserted;
thread_local int current = 0;
thread_local long operators = 0;
CUstream_st* defaults[MostDevices];

CUstream_st& Of(cudaStream_t stream) { return stream == nullptr ? *defaults[current] : *stream; }

__attribute__((constructor)) void Install() {
  for (int device = 0; device < MostDevices; device++) defaults[device] = new CUstream_st(device);
  simulatedBeforeAccess([](int device) {
    operators++;
    defaults[device]->WaitUntil(defaults[device]->enqueued);
  });
}

template <class T, class U>
cudaError_t Return(T* result, U value) {
  *result = value;
  return cudaSuccess;
}
}  // namespace

extern "C" {
// Makes one kind of wait do nothing, by its position in Wait, as if the caller had left it out.
void simulatedIgnoreWaits(int kind) { simulatedKeepFreed((ignored = kind) != None); }
bool simulatedFollowsOperators(cudaStream_t stream) { return stream == nullptr || stream->awaitedOperators == operators; }
long simulatedLiveEvents() { return liveEvents; }

// Makes every new event fail, as after a kernel's assertion.
void simulatedAssert(bool fails) { hasAsserted = fails; }

// Blocks the next query of an incomplete event until that is complete, as a busy driver can. Returns once a query is blocked.
void simulatedBlockQuery() {
  for (blocksQuery = true; blocksQuery;) std::this_thread::sleep_for(std::chrono::milliseconds(5));
}
}

cudaError_t cudaSetDevice(int device) {
  if (device < 0 || device >= MostDevices) return cudaErrorInvalidDevice;
  // LibTorch's current device is the runtime's.
  simulatedSetDevice(device);
  return Return(&current, device);
}

cudaError_t cudaGetDevice(int* device) { return Return(device, current); }
cudaError_t cudaGetLastError() { return cudaSuccess; }
const char* cudaGetErrorString(cudaError_t) { return "error of the simulated runtime"; }
cudaError_t cudaDriverGetVersion(int* version) { return Return(version, CUDART_VERSION); }
cudaError_t cudaGetDeviceProperties(cudaDeviceProp* properties, int) { return Return(properties, cudaDeviceProp{"Simulated GPU"}); }

cudaError_t cudaDeviceGetAttribute(int* value, cudaDeviceAttr attribute, int device) {
  // One digit for each device, as in "87": its major compute capability.
  static const char* majors = std::getenv("SIMULATED_GPU_CAPABILITIES");
  bool isGiven = majors != nullptr && static_cast<size_t>(device) < std::strlen(majors);
  if (attribute == cudaDevAttrComputeCapabilityMajor) return Return(value, isGiven ? majors[device] - '0' : 8);
  return attribute == cudaDevAttrComputeCapabilityMinor ? Return(value, 6) : cudaErrorNotSupported;
}

cudaError_t cudaMemGetInfo(size_t* free, size_t* total) {
  // Other programs seem to hold the rest of a card with a lower limit.
  static const char* limit = std::getenv("SIMULATED_GPU_BYTES");
  const size_t card = size_t{16} << 30, usable = limit == nullptr ? card : std::strtoull(limit, nullptr, 10);
  *total = usable > card ? usable : card;
  return Return(free, usable - simulatedCount(current, BytesInUse));
}

cudaError_t cudaStreamCreateWithPriority(cudaStream_t* stream, unsigned flags, int) {
  return flags == cudaStreamNonBlocking ? Return(stream, new CUstream_st(current)) : cudaErrorNotSupported;
}

cudaError_t cudaLaunchHostFunc(cudaStream_t stream, cudaHostFn_t function, void* data) {
  Of(stream).Enqueue([=] { function(data); });
  return cudaSuccess;
}

cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event, unsigned) {
  if (ignored == (stream == nullptr ? OfDefaultStream : OfOtherStreams)) return cudaSuccess;
  if (event->stream == defaults[Of(stream).device]) Of(stream).awaitedOperators = event->operators;
  Of(stream).Enqueue([recorded = *event] { recorded.stream->WaitUntil(recorded.position); });
  return cudaSuccess;
}

cudaError_t cudaEventCreateWithFlags(cudaEvent_t* event, unsigned) {
  if (hasAsserted) return cudaErrorAssert;
  liveEvents++;
  return Return(event, new CUevent_st{defaults[current]});
}

cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t stream) {
  if (event->stream->device != Of(stream).device) return cudaErrorInvalidResourceHandle;
  return Return(event, CUevent_st{&Of(stream), Of(stream).enqueued, operators});
}

cudaError_t cudaEventQuery(cudaEvent_t event) {
  if (event->stream->finished < event->position && !blocksQuery.exchange(false)) return cudaErrorNotReady;
  event->stream->WaitUntil(event->position);
  return cudaSuccess;
}

cudaError_t cudaEventSynchronize(cudaEvent_t event) {
  simulatedCountWait(event->stream->device);
  if (ignored != OfHost) event->stream->WaitUntil(event->position);
  return cudaSuccess;
}

cudaError_t cudaEventDestroy(cudaEvent_t event) {
  liveEvents--;
  delete event;
  return cudaSuccess;
}
