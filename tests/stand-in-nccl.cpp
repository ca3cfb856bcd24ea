// Stands in for NCCL between the threads or processes of one machine. ./test gpu compiles it against the real nccl.h, as libnccl.so.2.
//
// Wherever NCCL's manual allows something inconvenient, this does it:
// - a call returns ncclInProgress, and reaches its stream only when the communicator is polled;
// - the first collective, and the first message to or from a peer, stay in progress until the other side has called too;
// - a send blocks its stream until it is received, and only the messages of one group progress together;
// - a call whose stream has not waited for the caller's operators reads garbage;
// - an aborted call completes, and leaves garbage that looks like numbers;
// - sums run in another order than Skein's;
// - two calls at once on a device, or any call on an aborted communicator, end the process.
#include <fcntl.h>
#include <nccl.h>
#include <semaphore.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <ctime>
#include <functional>
#include <random>
#include <thread>
#include <utility>
#include <vector>

extern "C" {
void* simulatedHostAddress(const void* address);
bool simulatedFollowsOperators(cudaStream_t stream);
}

namespace {
constexpr int MostRanks = 16;
constexpr size_t Piece = 1 << 18;
constexpr char Garbage = 0x3C;
enum Fault { None, WrongResult, Stall, NetworkError, LateError, StuckAbort };
using Bytes = std::vector<char>;

struct Gpu {
  std::atomic<int> callers, fault;
  std::atomic<long> calls, destroyed;
} gpus[MostRanks];

struct Mailbox {
  sem_t filled, emptied;
  std::atomic<bool> hasSender, hasReceiver;
  size_t messageBytes;
  char piece[Piece];
};

struct Shared {
  std::atomic<int> arrived;
  std::atomic<bool> hasCollective[MostRanks];
  int devices[MostRanks];
  Mailbox boxes[MostRanks][MostRanks];  // by sender and receiver
};

// STAND_IN_NCCL_FAULT=DEVICE:FAULT does for a command's process what standInFault does.
__attribute__((constructor)) void ReadFault() {
  const char* given = std::getenv("STAND_IN_NCCL_FAULT");
  int device, fault;
  if (given != nullptr && std::sscanf(given, "%d:%d", &device, &fault) == 2) gpus[device].fault = fault;
}

void Require(bool condition, const char* rule) {
  if (condition) return;
  std::fprintf(stderr, "stand-in NCCL: %s\n", rule);
  std::abort();
}
}  // namespace

struct ncclComm {
  Shared* shared;
  int ranks, rank, device;
  ncclUniqueId id;
  std::atomic<bool> isAborted;
  std::atomic<ncclResult_t> error;
  std::function<void()> launch;
  std::vector<std::atomic<bool>*> awaited;  // the other sides of the connections that the next launch needs

  void Connect(std::atomic<bool>& own, std::atomic<bool>& other) {
    own = true;
    if (!other) awaited.push_back(&other);
  }

  bool IsConnecting() { return std::any_of(awaited.begin(), awaited.end(), [](std::atomic<bool>* other) { return !*other; }); }

  bool SharesDevice() { return shared->arrived == ranks && std::count(shared->devices, shared->devices + ranks, device) > 1; }

  void Hang(ncclResult_t reported) {
    error = reported;
    while (!isAborted) usleep(5000);
  }

  bool Await(sem_t& semaphore) {
    for (timespec limit; !isAborted;) {
      clock_gettime(CLOCK_REALTIME, &limit);
      long nanoseconds = limit.tv_nsec + 20'000'000;
      limit = {limit.tv_sec + nanoseconds / 1'000'000'000, nanoseconds % 1'000'000'000};
      if (sem_timedwait(&semaphore, &limit) == 0) return true;
    }

    return false;
  }

  void Send(const Bytes& message, int peer) {
    Mailbox& box = shared->boxes[rank][peer];
    for (size_t start = 0; start < message.size() && !isAborted; start += Piece) {
      box.messageBytes = message.size();
      std::memcpy(box.piece, &message[start], std::min(Piece, message.size() - start));
      sem_post(&box.filled);
      Await(box.emptied);
    }
  }

  void Receive(char* to, size_t bytes, int peer) {
    Mailbox& box = shared->boxes[peer][rank];
    for (size_t start = 0; start < bytes && Await(box.filled); start += Piece) {
      if (box.messageBytes != bytes) return Hang(ncclInvalidUsage);
      std::memcpy(to + start, box.piece, std::min(Piece, bytes - start));
      sem_post(&box.emptied);
    }
  }

  void Gather(const Bytes& own, char* all) {
    std::copy(own.begin(), own.end(), all + rank * own.size());
    for (int peer = 0; peer < ranks; peer++) {
      if (peer > rank) Send(own, peer);
      if (peer != rank) Receive(all + peer * own.size(), own.size(), peer);
      if (peer < rank) Send(own, peer);
    }
  }
};

namespace {
// The duration of a call from the host.
struct Call {
  Gpu& gpu;

  explicit Call(ncclComm_t comm) : gpu(gpus[comm->device]) {
    // Ranks that share a device get an error instead. They are threads only in tests, and have no common lock.
    Require(gpu.callers++ == 0 || comm->SharesDevice(), "two threads called NCCL at once");
    Require(!comm->isAborted, "a communicator was used after its abort");
  }

  ~Call() { gpu.callers--; }
};

using Kernel = std::function<void()>;

// The calls of this thread since ncclGroupStart.
thread_local struct Group {
  bool isOpen;
  ncclComm_t comm;
  cudaStream_t stream;
  std::vector<Kernel> collectives, messages;
} group;

ncclResult_t LaunchWhenPolled(ncclComm_t comm, cudaStream_t stream, Kernel run) {
  comm->launch = [=, kernel = new Kernel(run)] {
    cudaLaunchHostFunc(stream, [](void* data) { (*static_cast<Kernel*>(data))(), delete static_cast<Kernel*>(data); }, kernel);
  };
  return ncclInProgress;
}

size_t SizeOf(ncclDataType_t type) { return type == ncclUint8 ? 1 : type == ncclFloat32 ? 4 : type == ncclFloat64 ? 8 : 2; }

ncclResult_t Enqueue(ncclComm_t comm, cudaStream_t stream, const void* from, size_t inputBytes, void* to, size_t outputBytes,
                     std::function<void(const Bytes&, char*)> run) {
  Call call(comm);
  Require(!comm->launch && comm->shared->arrived == comm->ranks, "a call began while the previous one was in progress");
  char *input = static_cast<char*>(simulatedHostAddress(from)), *output = static_cast<char*>(simulatedHostAddress(to));
  if ((inputBytes > 0 && input == from) || (outputBytes > 0 && output == to)) return ncclInvalidArgument;
  call.gpu.calls++;
  bool isMessage = from == nullptr || to == nullptr;
  for (int peer = 0; peer < comm->ranks && !isMessage; peer++) {
    comm->Connect(comm->shared->hasCollective[comm->rank], comm->shared->hasCollective[peer]);
  }

  Kernel kernel([=, isReady = simulatedFollowsOperators(stream), fault = call.gpu.fault.exchange(None)] {
    if (fault == Stall || fault == NetworkError) comm->Hang(fault == Stall ? ncclSuccess : ncclRemoteError);
    if (!comm->isAborted) run(isReady ? Bytes(input, input + inputBytes) : Bytes(inputBytes, Garbage), output);
    if (fault == LateError) comm->error = ncclRemoteError;
    if (comm->isAborted || fault == WrongResult || fault == LateError) std::fill_n(output, outputBytes, Garbage);
  });
  if (!group.isOpen) return LaunchWhenPolled(comm, stream, kernel);
  group.comm = comm;
  group.stream = stream;
  (isMessage ? group.messages : group.collectives).push_back(kernel);
  return ncclSuccess;
}

template <class T, class Wide = T>
void Combine(const Bytes& all, int ranks, size_t first, size_t count, ncclRedOp_t operation, char* output) {
  const T* values = reinterpret_cast<const T*>(all.data()) + first;
  size_t stride = all.size() / sizeof(T) / ranks;
  for (size_t i = 0; i < count; i++) {
    Wide result = values[(ranks - 1) * stride + i];
    for (int rank = ranks - 2; rank >= 0; rank--) {
      Wide value = values[rank * stride + i];
      result = T(operation == ncclMax ? std::max(result, value) : result + value);
    }

    reinterpret_cast<T*>(output)[i] = result;
  }
}

ncclResult_t Reduce(const void* from, size_t total, void* to, size_t first, size_t count, ncclDataType_t type, ncclRedOp_t operation,
                    ncclComm_t comm, cudaStream_t stream) {
  auto combine = type == ncclFloat32 ? &Combine<float> : type == ncclFloat64 ? &Combine<double>
      : type == ncclFloat16 ? &Combine<__half, float> : type == ncclBfloat16 ? &Combine<__nv_bfloat16, float> : nullptr;
  if (combine == nullptr || (operation != ncclSum && operation != ncclMax)) return ncclInvalidArgument;
  return Enqueue(comm, stream, from, total * SizeOf(type), to, count * SizeOf(type), [=](const Bytes& own, char* output) {
    Bytes all(own.size() * comm->ranks);
    comm->Gather(own, all.data());
    combine(all, comm->ranks, first, count, operation, output);
  });
}
}  // namespace

extern "C" {
// Gives a device's next call a fault, by its position in Fault.
void standInFault(int device, int fault) { gpus[device].fault = fault; }
long standInCalls(int device) { return gpus[device].calls; }
long standInDestroyed(int device) { return gpus[device].destroyed; }
}

ncclResult_t ncclGroupStart() {
  group.isOpen = true;
  return ncclSuccess;
}

ncclResult_t ncclGroupEnd() {
  Group ended = std::exchange(group, {});
  if (ended.comm == nullptr) return ncclSuccess;
  Call call(ended.comm);
  return LaunchWhenPolled(ended.comm, ended.stream, [=] {
    for (const Kernel& collective : ended.collectives) collective();
    for (std::thread& message : std::vector<std::thread>(ended.messages.begin(), ended.messages.end())) message.join();
  });
}

const char* ncclGetErrorString(ncclResult_t result) { return result == ncclInvalidUsage ? "invalid usage" : "injected fault"; }

ncclResult_t ncclGetVersion(int* version) {
  *version = NCCL_VERSION_CODE;
  return ncclSuccess;
}

ncclResult_t ncclGetUniqueId(ncclUniqueId* id) {
  std::snprintf(id->internal, sizeof id->internal, "/stand-in-nccl-%d-%x", getpid(), std::random_device()());
  return ncclSuccess;
}

ncclResult_t ncclCommInitRankConfig(ncclComm_t* comm, int ranks, ncclUniqueId id, int rank, ncclConfig_t* config) {
  const ncclConfig_t defaults = NCCL_CONFIG_INITIALIZER;
  if (config->magic != defaults.magic || config->blocking != 0 || config->maxCTAs != defaults.maxCTAs) return ncclInvalidArgument;
  if (ranks > MostRanks || rank < 0 || rank >= ranks) return ncclInvalidArgument;
  int file = shm_open(id.internal, O_RDWR | O_CREAT, 0600);
  if (file < 0 || ftruncate(file, sizeof(Shared)) != 0) return ncclSystemError;
  auto* shared = static_cast<Shared*>(mmap(nullptr, sizeof(Shared), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0));
  close(file);
  if (shared == MAP_FAILED) return ncclSystemError;
  for (int peer = 0; peer < ranks; peer++) {
    sem_init(&shared->boxes[rank][peer].filled, 1, 0);
    sem_init(&shared->boxes[rank][peer].emptied, 1, 0);
  }

  cudaGetDevice(&shared->devices[rank]);
  *comm = new ncclComm{shared, ranks, rank, shared->devices[rank], id, {}, {}, {}, {}};
  if (++shared->arrived == ranks) shm_unlink(id.internal);
  return ncclInProgress;
}

ncclResult_t ncclCommGetAsyncError(ncclComm_t comm, ncclResult_t* state) {
  Call call(comm);
  *state = ncclInProgress;
  if (comm->IsConnecting()) return ncclSuccess;
  comm->awaited.clear();
  if (comm->launch) std::exchange(comm->launch, nullptr)();
  *state = comm->shared->arrived < comm->ranks ? ncclInProgress : comm->SharesDevice() ? ncclInvalidUsage : comm->error.load();
  return ncclSuccess;
}

// The communicator stays allocated, so that a later use is noticed.
ncclResult_t ncclCommAbort(ncclComm_t comm) {
  int current;
  cudaGetDevice(&current);
  Require(current == comm->device, "a communicator was aborted with another current device");
  {
    Call call(comm);
    shm_unlink(comm->id.internal);
    comm->isAborted = true;
  }

  while (gpus[current].fault == StuckAbort) usleep(5000);
  return ncclSuccess;
}

ncclResult_t ncclCommDestroy(ncclComm_t comm) {
  Require(!comm->launch && comm->error == ncclSuccess, "a busy or failed communicator was destroyed instead of aborted");
  gpus[comm->device].destroyed++;
  return ncclCommAbort(comm);
}

ncclResult_t ncclAllReduce(const void* from, void* to, size_t count, ncclDataType_t type, ncclRedOp_t operation, ncclComm_t comm,
                           cudaStream_t stream) {
  return Reduce(from, count, to, 0, count, type, operation, comm, stream);
}

ncclResult_t ncclReduceScatter(const void* from, void* to, size_t count, ncclDataType_t type, ncclRedOp_t operation, ncclComm_t comm,
                               cudaStream_t stream) {
  return Reduce(from, count * comm->ranks, to, count * comm->rank, count, type, operation, comm, stream);
}

ncclResult_t ncclAllGather(const void* from, void* to, size_t count, ncclDataType_t type, ncclComm_t comm, cudaStream_t stream) {
  size_t bytes = count * SizeOf(type);
  return Enqueue(comm, stream, from, bytes, to, bytes * comm->ranks, [=](const Bytes& own, char* all) { comm->Gather(own, all); });
}

ncclResult_t ncclBroadcast(const void* from, void* to, size_t count, ncclDataType_t type, int root, ncclComm_t comm, cudaStream_t stream) {
  size_t bytes = count * SizeOf(type);
  return Enqueue(comm, stream, comm->rank == root ? from : to, bytes, to, bytes, [=](const Bytes& own, char* output) {
    if (comm->rank != root) return comm->Receive(output, bytes, root);
    std::copy(own.begin(), own.end(), output);
    for (int peer = 0; peer < comm->ranks; peer++) {
      if (peer != root) comm->Send(own, peer);
    }
  });
}

ncclResult_t ncclSend(const void* from, size_t count, ncclDataType_t type, int peer, ncclComm_t comm, cudaStream_t stream) {
  Mailbox& box = comm->shared->boxes[comm->rank][peer];
  comm->Connect(box.hasSender, box.hasReceiver);
  return Enqueue(comm, stream, from, count * SizeOf(type), nullptr, 0, [=](const Bytes& own, char*) { comm->Send(own, peer); });
}

ncclResult_t ncclRecv(void* to, size_t count, ncclDataType_t type, int peer, ncclComm_t comm, cudaStream_t stream) {
  size_t bytes = count * SizeOf(type);
  Mailbox& box = comm->shared->boxes[peer][comm->rank];
  comm->Connect(box.hasReceiver, box.hasSender);
  return Enqueue(comm, stream, nullptr, 0, to, bytes, [=](const Bytes&, char* output) { comm->Receive(output, bytes, peer); });
}
