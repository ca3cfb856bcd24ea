"""Times float32 all-reduces over gloo on loopback, and prints CSV, for the benchmarks `allreduce` and `network`.

The rule is that of allreduce_mpi.c: after a barrier, every rank times its call, and the slowest rank's time counts.
"""
import argparse
import os
import socket
import statistics
import time

import torch
import torch.distributed as distributed
import torch.multiprocessing as multiprocessing

# Bytes and repetitions. The benchmark `network` replaces them.
SIZES = [(4 << 10, 1000), (64 << 10, 300), (1 << 20, 60), (16 << 20, 20), (100 << 20, 7)]


def time_calls(size: int, repetitions: int, rank: int, ranks: int) -> list[float]:
    pattern = torch.arange(size // 4, dtype=torch.float32) % 7
    source = pattern + (rank + 1)
    buffer = source.clone()
    seconds = torch.zeros(repetitions, dtype=torch.float64)
    warm_up = max(2, repetitions // 10)
    for repetition in range(-warm_up, repetitions):
        buffer.copy_(source)
        distributed.barrier()
        start = time.perf_counter()
        distributed.all_reduce(buffer)
        if repetition >= 0:
            seconds[repetition] = time.perf_counter() - start
    assert torch.equal(buffer, pattern * ranks + ranks * (ranks + 1) / 2), "wrong sum"
    distributed.all_reduce(seconds, op=distributed.ReduceOp.MAX)
    return list(seconds.tolist())


def worker(rank: int, ranks: int, port: int, max_bytes: int, label: str) -> None:
    torch.set_num_threads(1)
    distributed.init_process_group("gloo", init_method=f"tcp://127.0.0.1:{port}", rank=rank, world_size=ranks)
    for size, repetitions in SIZES:
        if size > max_bytes:
            continue
        seconds = time_calls(size, min(repetitions, 200) if ranks > 2 else repetitions, rank, ranks)
        if rank == 0:
            print(f"{label},{ranks},{size},{len(seconds)},{statistics.median(seconds) * 1e6:.1f},{min(seconds) * 1e6:.1f}", flush=True)
    distributed.destroy_process_group()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--procs", type=int, nargs="+", default=[2, 4])
    parser.add_argument("--max-bytes", type=int, default=100 << 20)
    options = parser.parse_args()
    os.environ.setdefault("OMP_NUM_THREADS", "1")
    os.environ.setdefault("GLOO_SOCKET_IFNAME", "lo")
    print("stack,procs,bytes,reps,median_us,min_us", flush=True)
    for ranks in options.procs:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            port = probe.getsockname()[1]
        multiprocessing.spawn(worker, args=(ranks, port, options.max_bytes, "gloo-tcp"), nprocs=ranks)


if __name__ == "__main__":
    main()
