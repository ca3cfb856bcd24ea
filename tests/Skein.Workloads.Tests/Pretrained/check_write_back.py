"""Loads Skein's exports with transformers and peft, and compares their logits with Skein's. WriteBackTests calls it.

Usage: python check_write_back.py FOLDER, in which each subfolder has merged/, adapter/ and skein.safetensors.
"""

import json
import sys
from pathlib import Path
from typing import Any

import peft
import torch
import transformers
from safetensors.torch import load_file

TOLERANCE = 1e-4


def check(case: Path) -> bool:
    expected = load_file(case / "skein.safetensors")
    inputs = {"input_ids": expected["input_ids"]}
    labels: dict[str, Any] = {}
    kind = transformers.AutoModelForCausalLM
    if (case / "adapter/labels.json").exists():
        labels = json.loads((case / "adapter/labels.json").read_text()) | {"ignore_mismatched_sizes": True}
        kind = transformers.AutoModelForSequenceClassification
        inputs["attention_mask"] = expected["input_ids"] != transformers.AutoConfig.from_pretrained(case / "merged").pad_token_id

    merged, problems = kind.from_pretrained(case / "merged", output_loading_info=True)
    transformers.AutoTokenizer.from_pretrained(case / "merged")
    base = peft.PeftConfig.from_pretrained(case / "adapter").base_model_name_or_path
    adapted = peft.PeftModel.from_pretrained(kind.from_pretrained(base, dtype=torch.float32, **labels), case / "adapter")
    with torch.no_grad():
        differences = [float((model(**inputs).logits - expected["logits"]).abs().max()) for model in (merged, adapted)]
    print(f"{case.name}: merged {differences[0]:.1e}, adapter {differences[1]:.1e}", *(value for value in problems.values() if value))
    return all(difference <= TOLERANCE for difference in differences) and not any(problems.values())


if __name__ == "__main__":
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    results = [check(case) for case in sorted(Path(sys.argv[1]).iterdir())]
    sys.exit(0 if results and all(results) else 1)
