"""Writes expected.json: chat texts and losses as transformers computes them, and logits as torchvision does.

Usage: python make_expected.py (needs torch, torchvision and transformers 5)
"""

import json
from pathlib import Path
from typing import Any

import torch
import torchvision
import transformers

HERE = Path(__file__).parent
MODELS = HERE.parent / "Pretrained" / "fixtures"
TEMPLATES = {
    "headers": """{{ bos_token }}
{%- if messages[0].role != 'system' %}<|system|>
default{{ eos_token }}
{% endif %}
{% for m in messages %}
    {# one turn #}
<|{{ m['role'] }}|>
{{ m.content | trim ~ eos_token }}
    {% if loop.last and add_generation_prompt %}
<|assistant|>
    {% endif %}
{% endfor %}
""",
    "brackets": """{% set turns = messages[1:] if messages[0]['role'] == 'system' else messages -%}
{% for m in turns -%}
  {% if (m.role == 'user') != (loop.index0 % 2 == 0) %}{{ raise_exception('Roles must alternate') }}{% endif -%}
  {% if m.role == 'user' -%}
    {% set intro = messages[0].content + '\\n\\n' if turns | length < messages | length and loop.index >= turns | length - 1 else '' -%}
    {{ bos_token + 'q: ' + intro + m.content.strip() + " a:" -}}
  {% else %}{{ ' ' + m.content.strip() + ' ' + eos_token }}{% endif -%}
{% endfor %}""",
    "reasoning": """{%- set state = namespace(last=-1) %}
{%- for m in messages[::-1] if m.role in ['user', 'tool'] %}{% set state.last = state.last + 1 %}{% endfor %}
{%- if messages | selectattr('role', 'equalto', 'user') | list | length != state.last + 1 %}miscounted{% endif %}
{%- for m in messages %}
    {%- set parts = m.content.split('</think>') %}
    {{- '[' + m.role | capitalize + ']\\n' }}
    {%- if m.role == 'assistant' and loop.last and m.tool_calls is not defined %}
        {{- '<think>' + (parts[0].split('<think>')[-1] if parts | length > 1 else '') + '</think>' }}
    {%- elif tools is not none %}{{ tools | tojson }}
    {%- endif %}
    {{- parts[-1].lstrip('\\n') + '[end]\\n' }}
{%- endfor %}
{%- if add_generation_prompt %}[Assistant]
{% endif %}""",
}
CHATS = [
    [("user", "the quick fox"), ("assistant", "jumps over the dog.")],
    [("system", "serve tea"), ("user", " is the card lost?\n"), ("assistant", " the card is late "), ("user", "or"), ("assistant", "tea")],
    [("user", "a"), ("assistant", "<think>b</think>\nc"), ("user", "d"), ("assistant", "<think>e</think>\nf")],
]
COMPLETIONS = [("the quick", " brown fox"), ("is the card lost or is the payment late?", " the user asks"), ("a", " lazy dog")]
TEXTS = [("the quick fox", 0), ("is the card lost or is the payment late? the user asks.", 1), ("tea", 2), ("", 1)]


def messages(chat: list[tuple[str, str]]) -> list[dict[str, str]]:
    return [{"role": role, "content": content} for role, content in chat]


def mean_loss(name: str, rows: list[tuple[list[int], list[bool]]]) -> dict[str, Any]:
    model = transformers.AutoModelForCausalLM.from_pretrained(MODELS / name, dtype=torch.float32)
    length = max(len(ids) for ids, _ in rows)
    inputs = torch.tensor([ids + [0] * (length - len(ids)) for ids, _ in rows])
    counts = torch.tensor([learned + [False] * (length - len(ids)) for ids, learned in rows])
    loss = model(inputs, labels=inputs.masked_fill(~counts, -100)).loss.item()
    return {"loss": loss, "tokens": int(counts.sum()), "ids": [ids for ids, _ in rows]}


def chat_loss() -> dict[str, Any]:
    tokenizer = transformers.AutoTokenizer.from_pretrained(MODELS / "llama2")
    # transformers finds the answers from these tags, which Skein does not need.
    answer = "{{ ' ' + m.content.strip() + ' ' + eos_token }}"
    tokenizer.chat_template = TEMPLATES["brackets"].replace(answer, "{% generation %}" + answer + "{% endgeneration %}")
    encoded = [tokenizer.apply_chat_template(messages(chat), return_assistant_tokens_mask=True) for chat in CHATS[:2]]
    return mean_loss("llama2", [(one["input_ids"], [bool(flag) for flag in one["assistant_masks"]]) for one in encoded])


def completion_loss() -> dict[str, Any]:
    tokenizer = transformers.AutoTokenizer.from_pretrained(MODELS / "qwen3")
    rows = []
    for prompt, completion in COMPLETIONS:
        ids = [*tokenizer(prompt + completion).input_ids, tokenizer.eos_token_id]
        rows.append((ids, [at >= len(tokenizer(prompt).input_ids) for at in range(len(ids))]))
    return mean_loss("qwen3", rows)


def classifier_loss() -> float:
    tokenizer = transformers.AutoTokenizer.from_pretrained(MODELS / "bert")
    model = transformers.AutoModelForSequenceClassification.from_pretrained(MODELS / "bert")
    inputs = tokenizer([text for text, _ in TEXTS], padding=True, truncation=True, max_length=8, return_tensors="pt")
    return float(model(**inputs, labels=torch.tensor([label for _, label in TEXTS])).loss)


def resnet(name: str) -> dict[str, Any]:
    """The test fills the tensors by the same formula, so that no weights are stored."""
    model = getattr(torchvision.models, name)(num_classes=3).eval()
    state = {key: value for key, value in model.state_dict().items() if value.dim() > 0}
    for key, value in state.items():
        wave = ((torch.arange(value.numel(), dtype=torch.float64) * 0.7) ** 2 % 6.283 + sum(key.encode())).sin().view(value.shape)
        value.copy_(wave * (2 / value[0].numel()) ** 0.5 if value.dim() > 1 else wave / 4 + key.endswith(("weight", "var")))
    logits = model(torch.arange(3 * 40 * 48).float().sin().view(1, 3, 40, 48))[0].tolist()
    # A batch norm has four tensors of its weight's shape.
    return {"logits": logits, "weights": {key[:-7]: list(value.shape) for key, value in state.items() if key.endswith(".weight")}}


def main() -> None:
    tokenizer = transformers.AutoTokenizer.from_pretrained(MODELS / "llama2")
    rendered = {
        name: [
            tokenizer.apply_chat_template(messages(chat)[:end], chat_template=template, tokenize=False, add_generation_prompt=bool(end))
            for chat in CHATS for end in (None, -1)
        ]
        for name, template in TEMPLATES.items()
    }
    expected = {
        "templates": TEMPLATES, "chats": [messages(chat) for chat in CHATS], "rendered": rendered, "chat": chat_loss(),
        "completions": [{"prompt": prompt, "completion": completion} for prompt, completion in COMPLETIONS],
        "completion": completion_loss(), "texts": [{"text": text, "label": label} for text, label in TEXTS],
        "classifier": classifier_loss(), "resnet18": resnet("resnet18"), "resnet50": resnet("resnet50"),
    }
    lines = [f" {json.dumps(key)}: {json.dumps(value, ensure_ascii=False)}" for key, value in expected.items()]
    (HERE / "expected.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    with torch.no_grad():
        main()
