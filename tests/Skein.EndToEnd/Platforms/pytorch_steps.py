"""Trains a Hugging Face model for four steps with PyTorch on the simulated GPU, whose log then has PyTorch's waits and launches.

Usage: python pytorch_steps.py SIMULATED_LIBTORCH MODEL LOG
"""

import ctypes
import os
import sys
from unittest import mock


def train(folder: str) -> None:
    """Follows PyTorch's advice for speed: pinned batches, foreach clipping and fused AdamW. Like Skein, it reads each loss."""
    import torch
    from transformers import AutoModelForCausalLM

    model: torch.nn.Module = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    # The CPU build lacks the Python bindings that these two would call.
    with mock.patch("torch.cuda._lazy_init"), mock.patch("torch.cuda.is_current_stream_capturing", return_value=False):
        model.to("cuda:0").train()
        optimizer = torch.optim.AdamW(model.parameters(), fused=True)
        for _ in range(4):
            tokens = torch.randint(20, (8, 16)).pin_memory().to("cuda:0", non_blocking=True)
            optimizer.zero_grad()
            logits = model(tokens[:, :-1]).logits
            loss = torch.nn.functional.cross_entropy(logits.flatten(0, 1), tokens[:, 1:].flatten())
            torch.autograd.backward(loss)
            loss.item()
            torch.nn.utils.clip_grad_norm_(model.parameters(), 1e-3, foreach=True)
            optimizer.step()


if __name__ == "__main__":
    os.environ["SIMULATED_GPU_LOG"] = sys.argv[3]
    # LibTorch looks for a GPU only once, so the simulation must be loaded before torch is imported.
    ctypes.CDLL(f"{sys.prefix}/lib/libtorch_cpu.so")
    ctypes.CDLL(f"{sys.argv[1]}/libtorch_cuda.so")
    train(sys.argv[2])
