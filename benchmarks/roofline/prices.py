"""Gives each logged operator and kernel the time that its bytes and its arithmetic would take on an H200."""
import math
from typing import Any, NamedTuple

# Measured rates of an H200, in bytes and operations a second, and the time of the shortest kernel.
MEMORY = 4.0e12
RATES = {"bfloat16": 650e12, "float32": 50e12, "flash": 300e12}
LAUNCH_SECONDS = 4e-6

Call = dict[str, Any]


class Kernel(NamedTuple):
    group: str
    bytes: float
    flops: float = 0
    unit: str = "bfloat16"

    @property
    def milliseconds(self) -> float:
        return 1e3 * max(self.bytes / MEMORY, self.flops / RATES[self.unit], LAUNCH_SECONDS)


def price(call: Call) -> Kernel:
    return price_kernel(call["kernel"]) if "kernel" in call else price_operator(call)


def price_product(rows: int, inner: int, columns: int, result_bytes: int = 2) -> Kernel:
    return Kernel("products", 2 * inner * (rows + columns) + result_bytes * rows * columns, 2 * rows * inner * columns)


def price_kernel(description: str) -> Kernel:
    """Prices a launch of tests/simulated-operators.cpp, or one of Skein's kernels by its arguments in the order of its source."""
    name, *words = description.split()
    numbers = [int(float(word)) for word in words]
    if name == "mm_into_float":
        return price_product(numbers[0], numbers[1], numbers[2], result_bytes=4)
    if name.startswith("flash"):
        pairs, queries, keys, width = numbers
        work = 2.5 if name == "flash_backward" else 1
        return Kernel("attention", 4 * (queries + keys) * work, 4 * pairs * width * work, "flash")

    name, half_types = name.rsplit("_", 1)
    size = [2 if int(half_types) >> index & 1 else 4 for index in range(4)]
    blocks, *given = numbers
    match name:
        case "rms_norm_forward":
            has_branch, rows, width = given[1], given[6], given[7]
            return Kernel("norms", rows * width * (size[0] + has_branch * (size[1] + size[0]) + size[3]))
        case "rms_norm_backward":
            has_sums, has_branch, has_weight, rows, width, lanes = given[1], given[6], given[7], given[8], given[9], given[10]
            partial_sums = has_weight * 4 * width * blocks * (256 // lanes if lanes <= 32 else 1)
            return Kernel("norms", rows * width * (size[3] + (2 + has_sums) * size[0] + has_branch * size[1]) + partial_sums)
        case "gated_forward":
            return Kernel("gates", 3 * size[0] * given[3])
        case "gated_backward":
            return Kernel("gates", 5 * size[0] * given[5])
        case "rotate":
            return Kernel("rotary", 2 * size[0] * given[6] * (given[9] + given[10]) * given[11])
        case "cross_entropy":
            # The second read counts in full, although the cache may serve some of it.
            return Kernel("loss", 3 * size[0] * blocks * given[3])
        case "adam":
            # It reads and writes four float32 tensors, and writes a bfloat16 one.
            return Kernel("adamw", 34 * 4096 * blocks)
    raise SystemExit(f"prices.py has no price for the kernel {name}")


def list_tensors(value: Any) -> list[Call]:
    if isinstance(value, list):
        return [tensor for item in value for tensor in list_tensors(item)]
    return [value] if isinstance(value, dict) else []


def count_bytes(value: Any) -> int:
    """A broadcast dimension counts once."""
    total = 0
    for tensor in list_tensors(value):
        dimensions = zip(tensor["shape"], tensor["strides"], strict=True)
        total += tensor["size"] * math.prod(size if stride else min(size, 1) for size, stride in dimensions)
    return total


def price_operator(call: Call) -> Kernel:
    """An operator of LibTorch reads each input once, and writes each output once."""
    name = call["name"].removesuffix("_")
    read, changed, out = ([value for _, use, value in call["arguments"] if use == wanted] for wanted in ("read", "changed", "out"))
    out += call["results"]
    moved = count_bytes(read) + 2 * count_bytes(changed) + count_bytes(out)
    if name in ("mm", "addmm", "bmm", "baddbmm"):
        left, right = list_tensors(read)[-2:]
        return Kernel("products", moved, 2 * math.prod(left["shape"]) * right["shape"][-1], "bfloat16" if left["size"] == 2 else "float32")
    if name in ("copy", "_foreach_copy", "fill", "zero"):
        return Kernel("copies", moved - count_bytes(changed))
    if name == "index_select":
        return Kernel(name, moved + min(0, count_bytes(out) - count_bytes(read[0])))
    return Kernel(name, moved)
