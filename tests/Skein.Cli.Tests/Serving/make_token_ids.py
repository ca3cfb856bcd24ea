"""Writes token-ids.json: a tokenizer for each encoder of the fixtures, and the ids that transformers gives to awkward texts."""

import json
from pathlib import Path
from typing import Any

import transformers

CONTEXT = 12
TEXTS = [
    "the card is late",
    "",
    " \t\n",
    "The CARD",
    "naïve café",
    "cafe\u0301 Été",
    "東京 の카드",
    "😀 tea 👩\u200d👧",
    "a [SEP] b[MASK] [PAD]",
    "<s>tea</s> <pad> <mask>",
    "a\0b\u00adc\ufffd\u00a0d",
    "t" * 150,
    "a b c d e f g h i t",
    "a b c d e f g h i t e",
    "is the card late? " * 300,
]
LETTERS = "abcdefghilnrstvTCARDÉéï?東京😀"
WORDS = ["the", "card", "is", "late", "tea", "café", "cafe"]


def word_pieces() -> dict[str, int]:
    tokens = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *LETTERS, *(f"##{letter}" for letter in LETTERS), *WORDS]
    return {token: index for index, token in enumerate(tokens)}


def unigrams() -> list[tuple[str, float]]:
    special = [(token, 0.0) for token in ("<s>", "<pad>", "</s>", "<unk>", "<mask>")]
    return [*special, *((letter, -5.0) for letter in "▁" + LETTERS), *((f"▁{word}", -3.0) for word in ["a", *"bcdefghit", *WORDS])]


def record(tokenizer: Any) -> dict[str, Any]:
    ids = tokenizer(TEXTS, truncation=True, max_length=CONTEXT).input_ids
    # Published tokenizers often record these settings, which transformers ignores.
    tokenizer.backend_tokenizer.enable_truncation(5)
    tokenizer.backend_tokenizer.enable_padding(length=40)
    return {"ids": ids, "tokenizer": json.loads(tokenizer.backend_tokenizer.to_str())}


def main() -> None:
    expected = {
        "context": CONTEXT,
        "texts": TEXTS,
        "bert": record(transformers.BertTokenizer(vocab=word_pieces())),
        "distilbert": record(transformers.DistilBertTokenizer(vocab=word_pieces(), do_lower_case=False)),
        "xlm-roberta": record(transformers.XLMRobertaTokenizer(vocab=unigrams())),
    }
    (Path(__file__).parent / "token-ids.json").write_text(json.dumps(expected) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
