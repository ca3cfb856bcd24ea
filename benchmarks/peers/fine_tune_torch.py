"""The Python side of the benchmark fine-tune: random Llamas, LoRA with transformers and peft, and the peak memory of a command.

Usage: python fine_tune_torch.py make FOLDER 1b|small LAYERS
       python fine_tune_torch.py train FOLDER RANK BATCH LENGTH STEPS bf16|fp32   (prints the seconds of each step)
       python fine_tune_torch.py peak COMMAND...                                  (prints the command's output, then its peak in bytes)
"""

import os
import resource
import subprocess
import sys
import tempfile
import time
from typing import Any

WORDS = 1000
BLOCK = 1 << 22
SHAPES: dict[str, dict[str, Any]] = {
    "1b": {
        "vocab_size": 128256, "hidden_size": 2048, "intermediate_size": 8192, "num_attention_heads": 32, "num_key_value_heads": 8,
        "tie_word_embeddings": True,
    },
    "small": {"vocab_size": 4096, "hidden_size": 256, "intermediate_size": 688, "num_attention_heads": 4, "num_key_value_heads": 2},
}


def make(folder: str, size: str, layers: int) -> None:
    """Writes a random Llama whose tokens are the words w0, w1 and so on."""
    import tokenizers
    import torch
    import transformers

    vocabulary = ["</s>", "user", "assistant", *(f"w{number}" for number in range(WORDS))]
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: at for at, word in enumerate(vocabulary)}, "</s>"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=words, eos_token="</s>")
    tokenizer.chat_template = (
        "{% for m in messages %}{{ m.role }} {{ m.content }}</s>{% endfor %}{% if add_generation_prompt %}assistant {% endif %}")
    tokenizer.save_pretrained(folder)
    config = transformers.LlamaConfig(**SHAPES[size], num_hidden_layers=layers, eos_token_id=0)
    transformers.AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16 if size == "1b" else torch.float32).save_pretrained(folder)


def widen_products() -> Any:
    """Computes bfloat16 products in float32, as Skein does. Without bfloat16 instructions, one step of PyTorch would take hours."""
    import torch
    from torch.utils._python_dispatch import TorchDispatchMode

    def product(left: Any, right: Any) -> Any:
        result = left.new_empty(left.shape[0], right.shape[1])
        if right.shape[0] > right.shape[1]:
            step, total = BLOCK // right.shape[1], torch.zeros(result.shape)
            for part, block in zip(left.split(step, 1), right.split(step), strict=True):
                total.addmm_(part.float(), block.float())
            return result.copy_(total)
        step, wide = BLOCK // right.shape[0], left.float()
        for part, block in zip(result.split(step, 1), right.split(step, 1), strict=True):
            part.copy_(wide @ block.float())
        return result

    def dispatch(_: Any, operator: Any, types: Any, arguments: Any = (), options: Any = None) -> Any:
        is_slow = operator is torch.ops.aten.mm.default and arguments[0].dtype == torch.bfloat16
        return product(*arguments) if is_slow else operator(*arguments, **(options or {}))

    attend = torch.nn.functional.scaled_dot_product_attention
    torch.nn.functional.scaled_dot_product_attention = (
        lambda queries, keys, values, **options: attend(queries.float(), keys.float(), values.float(), **options).to(queries.dtype))
    return type("Widening", (TorchDispatchMode,), {"__torch_dispatch__": dispatch})()


def train(folder: str, rank: int, shape: tuple[int, int], steps: int, is_bf16: bool) -> None:
    """In bfloat16 it also checkpoints activations. It saves the adapter, but no merged model."""
    import peft
    import torch
    import transformers

    model = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.bfloat16 if is_bf16 else torch.float32, use_cache=False)
    if is_bf16:
        model.gradient_checkpointing_enable({"use_reentrant": False})
        if not torch.ops.mkldnn._is_mkldnn_bf16_supported():
            widen_products().__enter__()
    model = peft.get_peft_model(model, peft.LoraConfig(r=rank, lora_alpha=2 * rank, target_modules="all-linear", task_type="CAUSAL_LM"))
    parameters = [parameter for parameter in model.train().parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(parameters, 1e-4, fused=True)
    for _ in range(steps):
        ids = torch.randint(3, WORDS, shape)
        start = time.perf_counter()
        model(input_ids=ids, attention_mask=torch.ones_like(ids), labels=ids).loss.backward()
        torch.nn.utils.clip_grad_norm_(parameters, 1)
        optimizer.step()
        optimizer.zero_grad()
        print(time.perf_counter() - start)
    with tempfile.TemporaryDirectory() as output:
        model.save_pretrained(output)


def peak(command: list[str]) -> None:
    """Runs the command with the allocator's defaults, because keeping freed memory would raise the peak."""
    subprocess.run(command, env={name: value for name, value in os.environ.items() if not name.startswith("MALLOC_")}, check=True)
    print(1024 * resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)


if __name__ == "__main__":
    os.environ |= {"HF_HUB_OFFLINE": "1", "HF_HUB_DISABLE_PROGRESS_BARS": "1", "TRANSFORMERS_VERBOSITY": "error"}
    match sys.argv[1:]:
        case ["make", path, size, layers]:
            make(path, size, int(layers))
        case ["train", path, rank, batch, length, steps, precision]:
            train(path, int(rank), (int(batch), int(length)), int(steps), precision == "bf16")
        case ["peak", *command]:
            peak(command)
        case _:
            sys.exit(__doc__)
