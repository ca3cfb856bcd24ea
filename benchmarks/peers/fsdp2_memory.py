"""Trains a Llama's architecture for three steps with AdamW in float32 on CPUs: under FSDP2, or plainly on one rank.

Usage: fsdp2_memory.py MODEL RANKS SCRATCH_FOLDER. Each rank initializes only its own shards.
"""

import os
import sys

import torch
import transformers
from torch.distributed.fsdp import fully_shard


def train(rank: int, folder: str, ranks: int, scratch: str) -> None:
    torch.set_num_threads(1)
    with torch.device("meta"):
        model = transformers.AutoModelForCausalLM.from_config(transformers.AutoConfig.from_pretrained(folder), dtype=torch.float32)
    if ranks > 1:
        torch.distributed.init_process_group("gloo", init_method=f"file://{scratch}/store", rank=rank, world_size=ranks)
        for module in (*model.model.layers, model):
            fully_shard(module)
    model.to_empty(device="cpu")
    for tensor in (*model.parameters(), *model.buffers()):
        torch.nn.init.constant_(tensor, 0.01)
    optimizer = torch.optim.AdamW(model.parameters())
    tokens = torch.ones((4 // ranks, 4), dtype=torch.int64)
    for _ in range(3):
        model(tokens, labels=tokens).loss.backward()
        optimizer.step()
        optimizer.zero_grad()


if __name__ == "__main__":
    # As in Skein's workers, freed tensors go back to the system. Otherwise the fragmented heap hides what sharding saves.
    os.environ["MALLOC_MMAP_THRESHOLD_"] = str(1 << 17)
    torch.multiprocessing.spawn(train, (sys.argv[1], int(sys.argv[2]), sys.argv[3]), nprocs=int(sys.argv[2]))
