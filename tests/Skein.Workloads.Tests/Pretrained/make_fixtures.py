"""Writes tiny random models of every supported architecture to fixtures/, with the results that transformers gives for them.

Usage: python make_fixtures.py (needs torch, transformers 5 and safetensors)
"""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
import transformers
from safetensors.torch import save_file
from tokenizers import Tokenizer, decoders, models, pre_tokenizers, processors, trainers

FIXTURES = Path(__file__).parent / "fixtures"
VOCABULARY = 96
CORPUS = [
    "the quick brown fox jumps over the lazy dog.",
    "the user asks, and the assistant answers: is the card lost or is the payment late?",
    "a naïve café serves tea to the system in the rain\n",
]
TEXTS = ["the quick fox", " the  rain\nin the café ", "Naïve TEA, 東京?", "is the card lost or is the payment late? the user asks."]
PROMPT = "the lazy dog"
DECODER = {
    "vocab_size": VOCABULARY, "hidden_size": 16, "intermediate_size": 24, "num_hidden_layers": 2, "num_attention_heads": 4,
    "num_key_value_heads": 2, "max_position_embeddings": 64, "bos_token_id": 1, "eos_token_id": 2,
}
LABELS = {0: "card", 1: "payment", 2: "other"}
ENCODERS = ["bert", "distilbert", "xlm-roberta"]
SPECIAL = ["<unk>", "<s>", "</s>"]


def sentence_piece() -> Any:
    tokenizer = Tokenizer(models.BPE(unk_token="<unk>"))
    tokenizer.pre_tokenizer = pre_tokenizers.Metaspace(prepend_scheme="first")
    tokenizer.decoder = decoders.Metaspace(prepend_scheme="first")
    tokenizer.post_processor = processors.TemplateProcessing(single="<s> $A", special_tokens=[("<s>", 1)])
    tokenizer.train_from_iterator(CORPUS, trainers.BpeTrainer(vocab_size=VOCABULARY, special_tokens=SPECIAL, show_progress=False))
    return transformers.PreTrainedTokenizerFast(tokenizer_object=tokenizer, unk_token="<unk>", bos_token="<s>", eos_token="</s>")


def byte_level() -> Any:
    tokenizer = Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.decoder = decoders.ByteLevel()
    # Fewer tokens than the model has, as in Qwen.
    tokenizer.train_from_iterator(CORPUS, trainers.BpeTrainer(vocab_size=VOCABULARY - 6, special_tokens=SPECIAL, show_progress=False))
    return transformers.PreTrainedTokenizerFast(tokenizer_object=tokenizer, eos_token="</s>", pad_token="<unk>")


def word_piece() -> Any:
    letters = "abcdefghijklmnopqrstuvwxyz"
    words = sorted({word for line in CORPUS for word in line.split() if word.isascii() and word.isalpha() and len(word) > 1})
    tokens = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *".,?:", *letters, *(f"##{letter}" for letter in letters), *words]
    return transformers.BertTokenizer(vocab={token: index for index, token in enumerate(tokens)})


def roberta_pieces() -> Any:
    tokenizer = Tokenizer(models.BPE(unk_token="<unk>"))
    tokenizer.pre_tokenizer = pre_tokenizers.Metaspace()
    tokenizer.post_processor = processors.RobertaProcessing(("</s>", 2), ("<s>", 0))
    special = ["<s>", "<pad>", "</s>", "<unk>"]
    tokenizer.train_from_iterator(CORPUS, trainers.BpeTrainer(vocab_size=VOCABULARY, special_tokens=special, show_progress=False))
    return transformers.PreTrainedTokenizerFast(tokenizer_object=tokenizer, unk_token="<unk>", pad_token="<pad>")


def edit(path: Path, remove: tuple[str, ...] = (), **fields: Any) -> None:
    content = {name: value for name, value in json.loads(path.read_text()).items() if name not in remove}
    path.write_text(json.dumps(content | fields, ensure_ascii=False, indent=None if path.name == "tokenizer.json" else 2) + "\n")


def save(name: str, model: Any, tokenizer: Any, dtype: Any = torch.float32, shard: str = "1GB") -> Path:
    # The default initialization has unit norms, zero biases and nearly uniform attention, which would hide mistakes.
    with torch.no_grad():
        for parameter_name, parameter in model.named_parameters():
            is_scale = parameter.dim() == 1 and parameter_name.endswith("weight")
            parameter.normal_(1 if is_scale else 0, 0.35)
    folder = FIXTURES / name
    model.to(dtype).save_pretrained(folder, max_shard_size=shard)
    tokenizer.save_pretrained(folder)
    # Published tokenizers often record these settings, which transformers ignores.
    padding = {"strategy": {"Fixed": 40}, "direction": "Right", "pad_id": 0, "pad_type_id": 0, "pad_token": "<unk>"}
    edit(folder / "tokenizer.json", padding=padding, truncation={"max_length": 6, "strategy": "LongestFirst", "stride": 0})
    return folder


def record(folder: Path) -> None:
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    expected: dict[str, Any] = {"texts": TEXTS, "ids": [tokenizer(text).input_ids for text in TEXTS]}
    if folder.name in ENCODERS:
        model = transformers.AutoModelForSequenceClassification.from_pretrained(folder, dtype=torch.float32)
        single = tokenizer(TEXTS, padding=True, return_tensors="pt")
        pairs = tokenizer(TEXTS, TEXTS[::-1], padding=True, return_token_type_ids=True, return_tensors="pt")
        stacked = torch.stack([pairs.input_ids, pairs.token_type_ids, pairs.attention_mask], 1)
        tensors = {"input_ids": single.input_ids, "logits": model(**single).logits, "pairs": stacked, "pair_logits": model(**pairs).logits}
    else:
        model = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
        ids = torch.randint(VOCABULARY, (1, 20))
        tensors = {"input_ids": ids, "logits": model(ids).logits}
        tokens = model.generate(torch.tensor([tokenizer(PROMPT).input_ids]), do_sample=False, max_new_tokens=24, use_cache=False)[0]
        expected |= {"prompt": PROMPT, "tokens": 24, "text": tokenizer.decode(tokens, skip_special_tokens=True)}
    save_file({name: value.detach().contiguous() for name, value in tensors.items()}, folder / "expected.safetensors")
    (folder / "expected.json").write_text(json.dumps(expected, ensure_ascii=False) + "\n")


def later_families() -> Iterator[Path]:
    rope: dict[str, Any] = {
        "full_attention": {"rope_type": "linear", "factor": 4.0, "rope_theta": 900.0},
        "sliding_attention": {"rope_type": "default", "rope_theta": 50.0},
    }
    config = transformers.Gemma3TextConfig(
        **DECODER, head_dim=8, query_pre_attn_scalar=3, sliding_window=5, layer_types=["sliding_attention", "full_attention"],
        rope_parameters=rope, tie_word_embeddings=False)
    yield save("gemma3", transformers.Gemma3ForCausalLM(config), sentence_piece(), torch.bfloat16)

    config = transformers.Phi3Config(**DECODER, pad_token_id=0, sliding_window=7)
    yield save("phi3", transformers.Phi3ForCausalLM(config), sentence_piece(), torch.bfloat16)

    # The logits are of a long sequence, and the generated text becomes one.
    rope = {"rope_type": "longrope", "short_factor": [1.0, 1.5, 2.0], "long_factor": [2.0, 5.0, 9.0], "partial_rotary_factor": 0.75}
    config = transformers.Phi3Config(
        **DECODER | {"hidden_size": 32}, pad_token_id=0, original_max_position_embeddings=12, rope_parameters=rope | {"rope_theta": 100.0},
        tie_word_embeddings=True)
    yield save("phi4", transformers.Phi3ForCausalLM(config), sentence_piece(), torch.bfloat16)

    config = transformers.SmolLM3Config(**DECODER, pad_token_id=0, no_rope_layer_interval=2, use_sliding_window=True, sliding_window=6)
    yield save("smollm3", transformers.SmolLM3ForCausalLM(config), byte_level(), torch.bfloat16)

    config = transformers.DistilBertConfig(
        vocab_size=VOCABULARY, dim=16, hidden_dim=24, n_layers=2, n_heads=4, max_position_embeddings=64, id2label=LABELS)
    yield save("distilbert", transformers.DistilBertForSequenceClassification(config), word_piece())

    config = transformers.XLMRobertaConfig(
        vocab_size=VOCABULARY, hidden_size=16, intermediate_size=24, num_hidden_layers=2, num_attention_heads=4, max_position_embeddings=66,
        type_vocab_size=1, id2label=LABELS)
    yield save("xlm-roberta", transformers.XLMRobertaForSequenceClassification(config), roberta_pieces())


def main() -> None:
    shutil.rmtree(FIXTURES, ignore_errors=True)
    torch.manual_seed(0)
    config = transformers.LlamaConfig(**DECODER | {"num_key_value_heads": 4}, attention_bias=True, mlp_bias=True)
    folder = save("llama2", transformers.LlamaForCausalLM(config), sentence_piece())
    # As transformers 4 wrote it.
    edit(folder / "config.json", ("rope_parameters", "head_dim"), rope_theta=500.0, rope_scaling={"type": "linear", "factor": 4.0})

    rope = {
        "rope_type": "llama3", "rope_theta": 100.0, "factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0,
        "original_max_position_embeddings": 32,
    }
    config = transformers.LlamaConfig(**DECODER, head_dim=8, tie_word_embeddings=True, rope_parameters=rope)
    save("llama3", transformers.LlamaForCausalLM(config), byte_level(), torch.bfloat16, shard="8KB")

    config = transformers.MistralConfig(**DECODER, head_dim=6, sliding_window=5, rms_norm_eps=1e-2)
    save("mistral", transformers.MistralForCausalLM(config), sentence_piece(), torch.float16)

    # AutoTokenizer always gives Qwen2 its own tokenizer class, so the fixture has to be of that class.
    trained = json.loads(byte_level().backend_tokenizer.to_str())["model"]
    qwen = transformers.Qwen2Tokenizer(
        vocab=trained["vocab"], merges=[tuple(pair) for pair in trained["merges"]], unk_token="<unk>", eos_token="</s>", pad_token="<unk>")
    qwen.chat_template = "{% for message in messages %}{{ message['content'] }}{% endfor %}"
    config = transformers.Qwen2Config(**DECODER, use_sliding_window=True, sliding_window=4, max_window_layers=1)
    folder = save("qwen2", transformers.Qwen2ForCausalLM(config), qwen)
    edit(folder / "generation_config.json", ("_from_model_config",), repetition_penalty=1.3, eos_token_id=[2, 0])

    save("qwen3", transformers.Qwen3ForCausalLM(transformers.Qwen3Config(**DECODER, head_dim=8)), qwen)

    config = transformers.GPT2Config(vocab_size=VOCABULARY, n_positions=64, n_embd=16, n_layer=2, n_head=4, bos_token_id=2, eos_token_id=2)
    save("gpt2", transformers.GPT2LMHeadModel(config), byte_level())

    config = transformers.BertConfig(
        vocab_size=VOCABULARY, hidden_size=16, intermediate_size=24, num_hidden_layers=2, num_attention_heads=4, max_position_embeddings=64,
        id2label=LABELS)
    save("bert", transformers.BertForSequenceClassification(config), word_piece())

    for folder in sorted(FIXTURES.iterdir()):
        record(folder)

    # After the others, so that these keep their random values.
    for folder in later_families():
        record(folder)


if __name__ == "__main__":
    main()
