using System.Numerics.Tensors;
using System.Text;
using Microsoft.ML.Tokenizers;

namespace Skein.Workloads.Language;

/// <summary>Converts between text and token ids. Immutable and thread-safe.</summary>
public abstract class TextTokenizer
{
    private protected TextTokenizer() { }

    /// <summary>The tokenizer names that <see cref="Create"/> accepts.</summary>
    public static IReadOnlyList<string> Names { get; } = ["bytes", "gpt2"];

    /// <summary>The vocabulary size. Token ids range from 0 to this value minus 1.</summary>
    public abstract int Vocabulary { get; }

    /// <summary>
    /// Creates a tokenizer by name: <c>bytes</c> (the 256 bytes of UTF-8) or <c>gpt2</c> (GPT-2's bundled 50,257-token byte-pair encoding;
    /// Sennrich, Haddow and Birch 2016).
    /// </summary>
    /// <exception cref="ArgumentException">There is no such tokenizer; the message lists them.</exception>
    public static TextTokenizer Create(string name) => name switch
    {
        "bytes" => new ByteTokenizer(),
        "gpt2" => new Gpt2Tokenizer(),
        _ => throw new ArgumentException($"unknown tokenizer '{name}'; choose one of: {string.Join(", ", Names)}"),
    };

    /// <summary>The tokenizer's name, as accepted by <see cref="Create"/>.</summary>
    public abstract string Name { get; }

    /// <summary>Encodes <paramref name="text"/> losslessly as token ids, in nearly linear time.</summary>
    public abstract IReadOnlyList<int> Encode(string text);

    /// <summary>Decodes <paramref name="tokens"/> as text. Invalid UTF-8 sequences become U+FFFD.</summary>
    /// <exception cref="ArgumentException">A token id is outside the vocabulary.</exception>
    public string Decode(IReadOnlyList<int> tokens)
    {
        ArgumentNullException.ThrowIfNull(tokens);
        foreach (int token in tokens)
        {
            if (token < 0 || token >= Vocabulary)
            {
                throw new ArgumentException($"token id {token} is outside the vocabulary of {Vocabulary:N0} tokens", nameof(tokens));
            }
        }

        return Join(tokens);
    }

    /// <summary>Decodes the tokens that follow a prompt of <paramref name="promptLength"/> tokens.</summary>
    internal virtual string Continuation(List<int> tokens, int promptLength) => Decode(tokens[promptLength..]);

    /// <summary>Returns the number of UTF-8 bytes that a token spells within a text; 0 for a special token.</summary>
    internal abstract int CountBytes(int token);

    private protected abstract string Join(IReadOnlyList<int> tokens);

    private sealed class ByteTokenizer : TextTokenizer
    {
        public override string Name => "bytes";

        public override int Vocabulary => 256;

        public override IReadOnlyList<int> Encode(string text)
        {
            byte[] bytes = Encoding.UTF8.GetBytes(text);
            int[] tokens = GC.AllocateUninitializedArray<int>(bytes.Length);
            TensorPrimitives.ConvertTruncating<byte, int>(bytes, tokens);
            return tokens;
        }

        internal override int CountBytes(int token) => 1;

        private protected override string Join(IReadOnlyList<int> tokens) =>
            Encoding.UTF8.GetString([.. tokens.Select(static token => (byte)token)]);
    }

    private sealed class Gpt2Tokenizer : TextTokenizer
    {
        // This cuts texts into words and joins tokens; its own encoder is not used, being quadratic in the length of a word.
        private static readonly Lazy<TiktokenTokenizer> Bpe = new(static () => TiktokenTokenizer.CreateForModel("gpt2"));
        private static readonly Lazy<IReadOnlyDictionary<ReadOnlyMemory<byte>, int>> Ranks = new(BytePairEncoder.ReadGpt2);
        private static readonly Lazy<Dictionary<int, int>> Lengths =
            new(static () => Ranks.Value.ToDictionary(static token => token.Value, static token => token.Key.Length));

        // An encoder remembers the words that it has seen, and a corpus comes in many short pieces.
        [ThreadStatic]
        private static BytePairEncoder? encoder;

        public override string Name => "gpt2";

        public override int Vocabulary => 50_257;

        public override IReadOnlyList<int> Encode(string text)
        {
            BytePairEncoder words = GetEncoder();
            var tokens = new List<int>();
            foreach ((int start, int length) in Bpe.Value.PreTokenizer!.PreTokenize(text))
            {
                words.Encode(text.AsSpan(start, length), tokens);
            }

            return tokens;
        }

        internal override int CountBytes(int token) => Lengths.Value.GetValueOrDefault(token);

        private protected override string Join(IReadOnlyList<int> tokens) => Bpe.Value.Decode(tokens);

        private static BytePairEncoder GetEncoder() => encoder ??= new(Ranks.Value);
    }
}
