using System.Text;
using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.RegularExpressions;
using Skein.Core.Files;
using Skein.Preprocessing.Inputs;
using Skein.Workloads.Language.Corpus;
using Tokenizers.HuggingFace.PreTokenizers;
using Tokenizers.HuggingFace.Trainers;
using NativeTokenizer = Tokenizers.HuggingFace.Tokenizer.Tokenizer;

namespace Skein.Workloads.Language;

/// <summary>
/// Trains a byte-level BPE tokenizer (Sennrich, Haddow and Birch 2016) with Hugging Face's trainer, which is deterministic. The tokenizer
/// has no normalizer, so it encodes any text losslessly.
/// </summary>
internal static partial class BytePairTrainer
{
    /// <summary>Cuts text into words, as llama.cpp's <c>qwen35</c> does. Combining marks, such as Hindi's vowels, stay in a word.</summary>
    public const string WordPattern =
        @"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?[\p{L}\p{M}]+|\p{N}| ?[^\s\p{L}\p{M}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+";

    // The trainer's time is quadratic in the length of a word, and some scripts have no spaces.
    private const int LongestWord = 32;
    private const int FewestOccurrences = 2;
    private const double NegligibleShareOfMarks = 0.001;

    // The printable character that stands for each byte in a vocabulary.
    private static readonly string Alphabet = CreateAlphabet();

    /// <summary>Returns a <c>tokenizer.json</c> with the special tokens, all bytes, and then merges up to a number of tokens.</summary>
    /// <exception cref="IOException">The temporary folder cannot be written.</exception>
    public static byte[] Train(string[] texts, int vocabulary, string[] specialTokens)
    {
        using TemporaryDirectory temporary = TokenizerJson.CreateDirectory();
        string wordFile = temporary.PathOf("words.txt");
        string trainedFile = temporary.PathOf("tokenizer.json");
        // Text that spells a special token is encoded as that token, so it needs no merges.
        IEnumerable<string> plain = texts.SelectMany(text => text.Split(specialTokens, StringSplitOptions.RemoveEmptyEntries));
        File.WriteAllLines(wordFile, plain.Select(SpellWords));

        var trainer = new BpeTrainer
        {
            VocabSize = (uint)vocabulary,
            MinFrequency = FewestOccurrences,
            InitialAlphabet = Alphabet,
            ShowProgress = false,
        };
        trainer.SpecialTokens.AddRange(specialTokens.Select(static text => new AddedToken { Content = text, Special = true }));
        using var atSpaces = new WhitespaceSplit();
        NativeTokenizer.FromTrain([wordFile], trainedFile, new() { Bpe = new() }, new() { Bpe = trainer }, preTokenizer: atSpaces)
            .Dispose();

        JsonNode tokenizer = JsonNode.Parse(File.ReadAllBytes(trainedFile))!;
        tokenizer["pre_tokenizer"] = DescribePreTokenizer(ChoosePattern(texts));
        tokenizer["post_processor"] = DescribeByteLevel();
        tokenizer["decoder"] = DescribeByteLevel();
        return JsonSerializer.SerializeToUtf8Bytes(tokenizer);
    }

    // The trainer reads its files by line, so from the text itself it would learn no token with two line breaks.
    private static string SpellWords(string text)
    {
        var line = new StringBuilder();
        Span<byte> bytes = stackalloc byte[Encoding.UTF8.GetMaxByteCount(LongestWord)];
        foreach (ValueMatch word in Words().EnumerateMatches(text))
        {
            for (ReadOnlySpan<char> rest = text.AsSpan(word.Index, word.Length); !rest.IsEmpty;)
            {
                int length = TextPieces.MeasureStart(rest, LongestWord);
                int count = Encoding.UTF8.GetBytes(rest[..length], bytes);
                foreach (byte value in bytes[..count]) line.Append(Alphabet[value]);
                line.Append(' ');
                rest = rest[length..];
            }
        }

        return line.ToString();
    }

    // Ollama lacks qwen35. Qwen2's pattern, which it has, differs only at combining marks, so it serves a corpus with hardly any.
    private static string ChoosePattern(string[] texts)
    {
        long marks = texts.Sum(static text => (long)Marks().Count(text));
        long characters = texts.Sum(static text => (long)text.Length);
        if (marks > NegligibleShareOfMarks * characters) return WordPattern;
        return WordPattern.Replace(@"[\p{L}\p{M}]", @"\p{L}", StringComparison.Ordinal).Replace(@"\p{M}", "", StringComparison.Ordinal);
    }

    private static JsonObject DescribePreTokenizer(string pattern)
    {
        var split = new JsonObject
        {
            ["type"] = "Split",
            ["pattern"] = new JsonObject { ["Regex"] = pattern },
            ["behavior"] = "Isolated",
            ["invert"] = false,
        };
        return new() { ["type"] = "Sequence", ["pretokenizers"] = new JsonArray(split, DescribeByteLevel()) };
    }

    private static JsonObject DescribeByteLevel() =>
        new() { ["type"] = "ByteLevel", ["add_prefix_space"] = false, ["trim_offsets"] = false, ["use_regex"] = false };

    private static string CreateAlphabet()
    {
        var letters = new char[256];
        int substitute = letters.Length;
        for (int value = 0; value < letters.Length; value++)
        {
            bool isPrintable = value is (> 0x20 and < 0x7F) or (> 0xA0 and not 0xAD);
            letters[value] = (char)(isPrintable ? value : substitute++);
        }

        return new(letters);
    }

    [GeneratedRegex(WordPattern, RegexOptions.CultureInvariant)]
    private static partial Regex Words();

    [GeneratedRegex(@"\p{M}")]
    private static partial Regex Marks();
}
