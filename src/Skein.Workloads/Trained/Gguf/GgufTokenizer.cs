using Skein.Preprocessing.Csv;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>Describes a BPE tokenizer as one of llama.cpp's two: byte-level with merges, or SentencePiece with scores.</summary>
/// <remarks>The tokenizer must be Skein's own, or follow the rules of GPT-2, SmolLM, Qwen, Llama 2 or Llama 3.</remarks>
internal static class GgufTokenizer
{
    private static readonly int[] Bytes = [.. Enumerable.Range(0, 256)];

    /// <summary>Adds the tokenizer to the header, except for its space prefix, which it returns.</summary>
    /// <exception cref="InvalidDataException">The tokenizer is damaged, or llama.cpp would give ordinary text other tokens.</exception>
    public static SpacePrefix Describe(PretrainedModel model, GgufHeader header, List<Notice> notices)
    {
        SettingsFile content = Read(model);
        SettingsFile bpe = content.Section("model")!;
        CheckModel(bpe);
        var vocabulary = new GgufVocabulary(content, model.Vocabulary);
        var splitting = GgufSplitting.Find(content, vocabulary, notices);
        if (splitting.PreTokenizer is { } name) DescribeByteLevel(name, vocabulary, header, notices);
        else DescribeSentencePiece(bpe, vocabulary, header, notices);
        vocabulary.Describe(header, notices);

        List<string> ignoredFlags = ["lstrip", "rstrip", "single_word"];
        if (splitting.Prefix == SpacePrefix.Always) ignoredFlags.Add("normalized");
        foreach (string flag in ignoredFlags)
        {
            string[] tokens = [.. from token in vocabulary.Added where token.Flag(flag) == true select token.Text("content")];
            if (tokens.Length == 0) continue;
            notices.Add(NoticeCode.Tokenization,
                $"llama.cpp ignores the setting '{flag}' of {NameLookup.List(tokens)}, so adjacent text may get other tokens");
        }

        return splitting.Prefix;
    }

    private static SettingsFile Read(PretrainedModel model)
    {
        // Loading it refuses a damaged file.
        _ = model.Tokenizer;
        SettingsFile content = TokenizerFile.Read(model.Folder);
        SettingsFile config = SettingsFile.Read(Path.Combine(model.Folder, PretrainedTokenizer.ConfigFile));
        TokenizerClass.Apply(content, config, model.ConfigJson);
        return content;
    }

    private static void CheckModel(SettingsFile bpe)
    {
        const string Lacking = $"llama.cpp lacks this setting: {GgufArchitecture.Remedy}";
        if (bpe.Text("type") is not (null or "BPE") || bpe["merges"] is null)
        {
            throw bpe.Invalid("type", $"Skein writes GGUF only for BPE tokenizers: {GgufArchitecture.Remedy}");
        }

        if (bpe.Number("dropout") > 0) throw bpe.Invalid("dropout", Lacking);
        foreach (string affix in (string[])["continuing_subword_prefix", "end_of_word_suffix"])
        {
            if (!string.IsNullOrEmpty(bpe.Text(affix))) throw bpe.Invalid(affix, Lacking);
        }
    }

    private static void DescribeByteLevel(string preTokenizer, GgufVocabulary vocabulary, GgufHeader header, List<Notice> notices)
    {
        header.Add("tokenizer.ggml.model", "gpt2");
        header.Add("tokenizer.ggml.pre", preTokenizer);
        header.Add("tokenizer.ggml.merges", Array.ConvertAll(vocabulary.Merges, static merge => $"{merge.Left} {merge.Right}"));
        if (preTokenizer == "qwen35")
        {
            notices.Add(NoticeCode.Tokenization,
                "Ollama 0.24 lacks the pre-tokenizer qwen35, and gives punctuation and combining marks other tokens: use llama.cpp");
        }

        int[] missing = [.. Bytes.Where(value => OccursInUtf8(value) && !vocabulary.Contains(SpellByte(value)))];
        if (missing.Length == 0) return;
        notices.Add(NoticeCode.Tokenization,
            $"the tokenizer has no token for {Plural.Count(missing.Length, "byte")}, such as 0x{missing[0]:X2}, so llama.cpp may give "
            + "other tokens to a word that contains one");
    }

    private static bool OccursInUtf8(int value) => value is not (0xC0 or 0xC1 or > 0xF4);

    // GPT-2's alphabet: a visible Latin-1 character stands for itself, and the other bytes are numbered from U+0100.
    public static string SpellByte(int value)
    {
        int letter = IsInvisible(value) ? 0x100 + Bytes.Take(value).Count(IsInvisible) : value;
        return char.ConvertFromUtf32(letter);

        static bool IsInvisible(int value) => value is <= 0x20 or (>= 0x7F and <= 0xA0) or 0xAD;
    }

    private static void DescribeSentencePiece(SettingsFile bpe, GgufVocabulary vocabulary, GgufHeader header, List<Notice> notices)
    {
        string[] byteTokens = [.. Bytes.Select(static value => $"<0x{value:X2}>").Where(vocabulary.Contains)];
        foreach (string token in byteTokens) vocabulary.MarkByte(token);
        if (bpe.Flag("byte_fallback") != true || byteTokens.Length < Bytes.Length)
        {
            notices.Add(NoticeCode.Tokenization,
                "the tokenizer lacks byte_fallback for some bytes, so llama.cpp may fail on a character outside the vocabulary");
        }

        // llama.cpp joins any two neighbors that spell a token, the highest score first.
        var scores = new Dictionary<string, float>();
        foreach ((string left, string right) in vocabulary.Merges) scores.TryAdd(left + right, -scores.Count);
        header.Add("tokenizer.ggml.model", "llama");
        header.Add("tokenizer.ggml.scores", vocabulary.Texts.Select(text => scores.GetValueOrDefault(text, -scores.Count)).ToArray());

        string[] unmerged = [.. vocabulary.Pieces.Where(piece => !scores.ContainsKey(piece) && IsPair(piece))];
        if (unmerged.Length == 0) return;
        notices.Add(NoticeCode.Tokenization, $"llama.cpp can form {NameLookup.List(unmerged)}, which no merge of the tokenizer produces");

        bool IsPair(string piece) =>
            Enumerable.Range(0, piece.Length).Any(cut => vocabulary.Contains(piece[..cut]) && vocabulary.Contains(piece[cut..]));
    }
}
