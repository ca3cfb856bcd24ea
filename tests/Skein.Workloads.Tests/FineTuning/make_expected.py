"""Writes expected.json: chat texts and losses as transformers computes them, and logits as torchvision does.

Usage: python make_expected.py (needs torch, torchvision, sentencepiece and transformers 5)
"""

import base64
import io
import json
import shutil
import tempfile
from pathlib import Path
from typing import Any

import sentencepiece
import torch
import torchvision
import transformers
from sentencepiece import sentencepiece_model_pb2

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
TOOL_TEMPLATE = """{%- macro show(value, depth=0) %}
    {%- if value is mapping %}{% for key, item in value | dictsort %}
        {{- ' ' * depth }}{{ key }}={{ show(item, depth=depth + 1) }}{% endfor %}
    {%- else %}{{ value }};{% endif %}
{%- endmacro %}
{%- set header | trim %} {{ tools | map(attribute='function.name') | join(', ') }} {% endset %}
{{- header }}{% for tool in tools %}{{ tool | tojson(indent=2) }}{{ show(tool) }}{% break %}{% else %}none{% endfor %}
{%- for m in messages %}
    {%- if m.role == 'system' %}{% continue %}{% endif %}
    {{- '<u>' ~ m.role ~ ':' }}
    {%- if m.role == 'assistant' %}{% generation %}
        {{- m.content }}{% for call in m.tool_calls %}{{ call.id }}{{ call.function | tojson }}{% endfor %}<end>{% endgeneration %}
    {%- else %}{{ m.content }}<end>{% endif %}
{%- endfor %}
{%- if add_generation_prompt %}<u>assistant:{% endif %}"""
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


def tool_chat() -> dict[str, Any]:
    arguments = {"city": 'O"slo\n', "days": [1, 2.0, 1e-05, None, True]}
    tools = [{"type": "function", "function": {"name": name, "parameters": {"enum": ["it's", 0.5, None], "x": {}}}} for name in "fg"]

    def chat(content: str | None, given: Any) -> list[dict[str, Any]]:
        call = {"id": "c1", "type": "function", "function": {"name": "forecast", "arguments": given}}
        return [{"role": "user", "content": "rain?"}, {"role": "assistant", "content": content, "tool_calls": [call]},
                {"role": "tool", "content": "dry"}, {"role": "assistant", "content": "no"}]

    (text,), (answers,) = transformers.utils.chat_template_utils.render_jinja_template(
        [chat("", arguments)], tools=tools, chat_template=TOOL_TEMPLATE, return_assistant_tokens_mask=True)
    for start, end in reversed(answers):
        text = f"{text[:start]}«{text[start:end]}»{text[end:]}"
    return {"template": TOOL_TEMPLATE, "row": {"messages": chat(None, json.dumps(arguments)), "tools": tools}, "marked": text}


def tokenizer_case(model: str, steps: dict[str, Any], config: dict[str, Any], text: str) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as name:
        folder = shutil.copytree(MODELS / model, Path(name) / "model")
        (folder / "tokenizer.json").write_text(json.dumps({**json.loads((folder / "tokenizer.json").read_text()), **steps}))
        (folder / "tokenizer_config.json").write_text(json.dumps(config))
        ids = transformers.AutoTokenizer.from_pretrained(folder)(text).input_ids
    return {"model": model, "steps": steps, "config": config, "text": text, "ids": ids}


def tokenizer_cases() -> list[dict[str, Any]]:
    """Files in the layouts of Llama 2, Phi-3, Gemma and XLM-RoBERTa, with the classes that their folders name."""
    spaces = {"type": "Replace", "pattern": {"String": " "}, "content": "\u2581"}
    llama = {"normalizer": {"type": "Sequence", "normalizers": [{"type": "Prepend", "prepend": "\u2581"}, spaces]}, "pre_tokenizer": None}
    split = {"type": "Split", "pattern": {"String": " "}, "behavior": "MergedWithPrevious", "invert": False}
    with tempfile.NamedTemporaryFile("w") as rules:
        print("FF46\t66\nFB01\t66 69", file=rules, flush=True)
        trained = io.BytesIO()
        sentencepiece.SentencePieceTrainer.train(
            sentence_iterator=iter(["the fox"]), model_writer=trained, model_type="char", normalization_rule_tsv=rules.name, minloglevel=2)
    proto = sentencepiece_model_pb2.ModelProto.FromString(trained.getvalue())
    precompiled = {"type": "Precompiled", "precompiled_charsmap": base64.b64encode(proto.normalizer_spec.precompiled_charsmap).decode()}
    words = [{"type": "WhitespaceSplit"}, {"type": "Metaspace", "replacement": "\u2581", "add_prefix_space": True}]
    pieces = ["<s>", "<pad>", "</s>", "<unk>", "\u2581", "\u2581the", "\u2581f", "ox", "f", "i", "o", "x", "<mask>"]
    unigram = {
        "normalizer": precompiled, "pre_tokenizer": {"type": "Sequence", "pretokenizers": words}, "added_tokens": [],
        "post_processor": {"type": "RobertaProcessing", "cls": ["<s>", 0], "sep": ["</s>", 2]},
        "model": {"type": "Unigram", "unk_id": 3, "vocab": [[piece, -1.0] for piece in pieces]}}
    text, named = "the fox</s>the  dog</s> jumps", {"tokenizer_class": "LlamaTokenizerFast"}
    return [
        *(tokenizer_case("llama2", llama, {**named, **more}, text) for more in ({}, {"legacy": True}, {"add_prefix_space": False})),
        tokenizer_case("phi3", llama, named, text),
        tokenizer_case("llama2", {"normalizer": spaces, "pre_tokenizer": split}, {"tokenizer_class": "GemmaTokenizer"}, text),
        tokenizer_case("xlm-roberta", unigram, {"tokenizer_class": "XLMRobertaTokenizer"}, " the  \uff46ox \ufb01x z "),
    ]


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
        "tools": tool_chat(), "tokenizers": tokenizer_cases(),
    }
    lines = [f" {json.dumps(key)}: {json.dumps(value, ensure_ascii=False)}" for key, value in expected.items()]
    (HERE / "expected.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    with torch.no_grad():
        main()
